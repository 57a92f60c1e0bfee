#!/bin/sh
# start.sh COMPONENT: add what depends on the pod or on a secret to the component's settings, and run it.
# The result is written to a volume in memory, so that no password is in a ConfigMap or on a command line.
set -eu
umask 077
component=$1
settings=/run/ottla/$component.properties
client=/run/ottla/client.properties
ordinal=${POD_NAME##*-}
scram=org.apache.kafka.common.security.scram.ScramLoginModule
case $POD_IP in
  *:*) host=:: any="[::]" ;;
  *) host=0.0.0.0 any=0.0.0.0 ;;
esac
for password in "${ADMIN_PASSWORD-x}" "${NODE_PASSWORD-x}" "${REGISTRY_PASSWORD-x}" "${CONNECT_PASSWORD-x}" \
  "${SERVICE_PASSWORD-x}" "${HTTP_PASSWORD-x}"; do
  case $password in
    "") problem="is empty" ;;
    *[\"\\[:space:]]*) problem="has a quotation mark, a backslash or white space" ;;
    *) continue ;;
  esac
  echo "cannot start: a password in the chart's secret $problem" >&2
  exit 1
done

broker() {
  echo "node.id=$ordinal"
  if [ "$ordinal" -lt "$CONTROLLERS" ]; then
    echo "process.roles=broker,controller"
    listeners=CONTROLLER://:9093,
  else
    echo "process.roles=broker"
    listeners=
  fi
  listeners=${listeners}CLIENT://:9092,INTERNAL://:9094
  advertised=CLIENT://$POD_NAME.$DOMAIN:9092,INTERNAL://$POD_NAME.$DOMAIN:9094
  if [ -n "${EXTERNAL_PORT-}" ]; then
    outside=$(echo "$EXTERNAL_HOSTS," | cut -d, -f$((ordinal + 1)))
    outside=${outside:-${EXTERNAL_DOMAIN:+$POD_NAME.$EXTERNAL_DOMAIN}}
    outside=${outside:-$HOST_IP}
    case $outside in *:*) outside="[$outside]" ;; esac
    listeners=$listeners,EXTERNAL://:9095
    advertised=$advertised,EXTERNAL://$outside:$((EXTERNAL_PORT + EXTERNAL_PORT_STEP * ordinal))
  fi
  echo "listeners=$listeners"
  echo "advertised.listeners=$advertised"
  echo "ottla.http.listeners=HTTP://$any:9404"
  zone=${ZONE:-$(cat /run/ottla/zone 2>/dev/null || true)}
  [ -z "$zone" ] || echo "broker.rack=$zone"
  if [ -n "${NODE_PASSWORD-}" ]; then
    admin="ottla_user_admin=\"$ADMIN_PASSWORD\""
    node="username=\"node\" password=\"$NODE_PASSWORD\""
    users=$admin
    [ -z "${REGISTRY_PASSWORD-}" ] || users="$users ottla_user_ottla-registry=\"$REGISTRY_PASSWORD\""
    [ -z "${CONNECT_PASSWORD-}" ] || users="$users ottla_user_ottla-connect=\"$CONNECT_PASSWORD\""
    echo "listener.name.client.scram-sha-512.sasl.jaas.config=$scram required $users;"
    echo "listener.name.external.scram-sha-512.sasl.jaas.config=$scram required $admin;"
    for name in internal controller; do
      echo "listener.name.$name.scram-sha-512.sasl.jaas.config=$scram required $node;"
    done
  fi
}

# A service's connection file. The console has no login to the brokers: it acts as each of its users.
connection() {
  cat /etc/ottla/client.properties
  if [ -n "${SERVICE_PASSWORD-}" ]; then
    echo "sasl.username=ottla-$component"
    echo "sasl.password=$SERVICE_PASSWORD"
    if grep -q '^schema.registry.url=https' /etc/ottla/client.properties; then
      echo "schema.registry.basic.auth.credentials.source=SASL_INHERIT"
    fi
  elif [ -n "${HTTP_PASSWORD-}" ]; then
    sed -n 's/url=https.*//p' /etc/ottla/client.properties | while read -r prefix; do
      echo "${prefix}basic.auth.user.info=admin:$HTTP_PASSWORD"
    done
  fi
}

service() {
  connection >"$client"
  [ -z "${HTTP_PASSWORD-}" ] || echo "admin=$HTTP_PASSWORD" >/run/ottla/passwords
  if [ "$component" = connect ]; then
    echo "listeners=$SCHEME://$any:8083"
    echo "rest.advertised.host.name=$POD_NAME.$DOMAIN"
  fi
}

# Of two lines with the same key, the later one counts.
{
  if [ "$component" = broker ]; then broker; else service; fi
  cat "/etc/ottla/$component.properties"
} >"$settings"
unset OTTLA_HTTP_LISTENERS # the image's address, on loopback, would override the file's
unset SERVICE_PASSWORD HTTP_PASSWORD # connectors must not inherit them
if [ "$component" = broker ] && [ -n "${NODE_PASSWORD-}" ]; then
  (python3 /etc/ottla/acls.py &) # in a subshell, so that tini reaps it
fi
umask 027
shift

case $component in
  broker) exec ottla serve --config "$settings" "$@" ;;
  connect) exec ottla connect worker "$settings" "$@" ;;
  console) exec ottla console --config "$settings" --host $host "$@" ;;
  registry)
    exec ottla registry --config "$settings" --host $host --allow-host "$POD_NAME.$DOMAIN" \
      --advertised-url "$SCHEME://$POD_NAME.$DOMAIN:8081" "$@"
    ;;
esac
