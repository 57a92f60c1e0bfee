#!/usr/bin/env bash
# Install the real systems that tests/systems starts: Debian's packages (as root), and conda-forge's packages and jars
# into .tools/systems. install.sh NAME... skips work that is done. Each test server calls it on demand.
# A folder NAME with a pom.xml needs no recipe here.
set -euo pipefail
cd "$(dirname "$0")/../.."
here=tests/systems
tools=$PWD/.tools/systems
mkdir -p "$tools"
PATH=$PWD/.tools/go/bin:$PATH:/usr/sbin

package() { # COMMAND PACKAGE...
  command -v "$1" >/dev/null && return
  shift
  # Another apt may hold the lock of the lists or of the downloads, and apt does not wait for those.
  for pause in 5 15 45 0; do
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive \
      apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout=600 "$@" && return
    sleep $pause
  done
  return 1
}

conda() { # NAME PACKAGE...
  local prefix=$tools/$1
  shift
  [ -e "$prefix/.done" ] && return
  command -v micromamba >/dev/null || { echo "$1 comes from conda-forge: install micromamba" >&2; return 1; }
  rm -rf "$prefix"
  micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "$@"
  touch "$prefix/.done"
}

unstable() { # NAME PACKAGE: unpack a self-contained package of Debian unstable, without installing it
  local prefix=$tools/$1 mirror
  [ -e "$prefix/.done" ] && return
  mkdir -p "$prefix/lists/partial"
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >"$prefix/sid.list"
  local apt=(apt-get -qq -o "Dir::Etc::sourcelist=$prefix/sid.list" -o Dir::Etc::sourceparts=/dev/null
    -o "Dir::State::lists=$prefix/lists" -o "Dir::Cache=$prefix/cache")
  (cd "$prefix" && "${apt[@]}" update && "${apt[@]}" download "$2" && dpkg -x ./*.deb . && rm -r ./*.deb lists)
  touch "$prefix/.done"
}

jars() { # NAME: the dependencies of NAME/pom.xml, and the classes in its folder
  package javac default-jdk-headless
  package mvn maven
  local sources sum stamp=$tools/$1/.done
  mapfile -t sources < <(find "$here/$1" -name '*.java' | sort)
  sum=$(cat "$here/$1/pom.xml" "${sources[@]}" | cksum)
  [ "$(cat "$stamp" 2>/dev/null)" = "$sum" ] && return
  rm -rf "${tools:?}/$1"
  mkdir -p "$tools/$1/classes"
  MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC" \
    mvn -q -B -f "$here/$1/pom.xml" dependency:copy-dependencies -DoutputDirectory="$tools/$1/lib"
  [ ${#sources[@]} -eq 0 ] || javac -nowarn -proc:none -d "$tools/$1/classes" -cp "$tools/$1/lib/*" "${sources[@]}"
  echo "$sum" >"$stamp"
}

for name in "$@"; do
  exec 9>"$tools/$name.lock"
  flock 9
  case $name in
    actionlint) conda actionlint actionlint shellcheck ;;
    buildah) package buildah buildah ;;
    compose) conda compose docker-compose ;;
    debian) # the base of the container image, in place of one from a registry
      package debootstrap debootstrap
      [ -e "$tools/debian/.done" ] || { rm -rf "$tools/debian" && debootstrap --variant=minbase trixie "$tools/debian"; }
      touch "$tools/debian/.done"
      ;;
    helm) conda helm kubernetes-helm ;;
    iproute2) package ip iproute2 ;;
    kubernetes) conda kubernetes kubernetes-server kubernetes-client etcd ;;
    franz_login) (cd "$here/$name" && go build -o "$tools/$name" .) ;;
    franz_consumer) (cd tests/compat/go && go build -o "$tools/$name" ../../systems/consumers/franz.go) ;;
    kerberos)
      package krb5kdc krb5-kdc krb5-admin-server krb5-user libkrb5-dev libsasl2-modules-gssapi-mit
      make --no-print-directory .venv/.group-kerberos
      ;;
    azurite) [ -e "$tools/azurite/node_modules/.bin/azurite-blob" ] || npm install --silent --prefix "$tools/azurite" azurite@3.37.0 ;;
    collector) go build -C "$here/collector" -o "$tools/collector/collector" . ;;
    duckdb) # PyPI has the Iceberg extension only for this version. DuckDB verifies its signature.
      [ -e "$tools/duckdb/.done" ] || .venv/bin/uv pip install -q --python .venv/bin/python --target "$tools/duckdb" \
        --no-deps duckdb==1.5.5 duckdb-extension-{avro,iceberg}==1.5.5
      touch "$tools/duckdb/.done"
      ;;
    logrotate)
      package logrotate logrotate
      package faketime faketime
      package zstd zstd
      ;;
    minio) conda minio minio-server=2025.01.20.14.49.07 ;;
    mariadb) package mariadbd mariadb-server ;;
    mongodb) conda mongodb mongodb=8.0 ;;
    mysql) conda mysql mysql-server=9.6 ;;
    nginx) package nginx nginx ;;
    postgresql) compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || package postgres postgresql ;;
    postgresql-18) conda postgresql-18 postgresql=18 ;;
    prometheus) package prometheus prometheus ;;
    prometheus-3) unstable prometheus-3 prometheus ;;
    prometheus-upstream)
      [ -e "$tools/$name/usr/bin/prometheus" ] ||
        GOBIN=$tools/$name/usr/bin go install -tags remove_all_sd github.com/prometheus/prometheus/cmd/prometheus@v0.316.0
      ;;
    redis) package redis-server redis-server ;;
    rsyslog) package rsyslogd rsyslog ;;
    seaweedfs) conda seaweedfs seaweedfs=4.18 ;;
    *)
      [ -e "$here/$name/pom.xml" ] || { echo "there is no recipe for $name" >&2; exit 2; }
      jars "$name"
      ;;
  esac 9>&-
done
