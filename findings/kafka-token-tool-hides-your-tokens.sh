#!/usr/bin/env bash
# Apache Kafka 4.3.1: `kafka-delegation-tokens.sh --describe` reports 0 tokens to a user who owns one.
#
# Without --owner-principal the tool says that it describes the tokens "for current user". It sends an empty list of
# owners, though, and the broker takes an empty list for "no owner" (null would mean "all that I may see"). So a check for
# tokens that are still valid finds none. With --owner-principal and the user's own name the token is listed.
#
# Needs Java 17, Maven and Python. Seen:
#   Calling describe token operation for current user.
#   Total number of tokens : 0
#   Calling describe token operation for owners: [User:ann]
#   Total number of tokens : 1
set -euo pipefail
work=$(mktemp -d)
trap '[ -z "${broker:-}" ] || { kill -9 "$broker"; wait "$broker" 2>/dev/null || true; }; rm -rf "$work"' EXIT
cd "$work"
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>findings</groupId><artifactId>probe</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>4.3.1</version></dependency>
  </dependencies>
</project>
XML
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=lib >&2
read -r port controller < <(python3 -c 'import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in "ab"]))')
login='org.apache.kafka.common.security.plain.PlainLoginModule required username="ann" password="x" user_ann="x";'
cat > server.properties <<PROPERTIES
process.roles=broker,controller
node.id=1
log.dirs=$work/data
controller.quorum.voters=1@127.0.0.1:$controller
controller.listener.names=CONTROLLER
listeners=SASL_PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.sasl_plaintext.plain.sasl.jaas.config=$login
delegation.token.secret.key=example
PROPERTIES
printf '%s\n' security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN "sasl.jaas.config=$login" \
  default.api.timeout.ms=240000 > client.properties
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir="$work" -cp 'lib/*')
"${java[@]}" kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties >format.log 2>&1
"${java[@]}" kafka.Kafka server.properties >broker.log 2>&1 &
broker=$!
tokens() {
  "${java[@]}" org.apache.kafka.tools.DelegationTokenCommand --bootstrap-server "127.0.0.1:$port" \
    --command-config client.properties "$@"
}
tokens --create --max-life-time-period -1 >create.log
tokens --describe --owner-principal User:ann >named.log
tokens --describe >own.log
grep -hE '^(Calling|Total)' own.log named.log
grep -q 'tokens : 0' own.log
grep -q 'tokens : 1' named.log
