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
case ${ADMIN_PASSWORD-}${NODE_PASSWORD-} in
  *[\"\\[:space:]]*)
    echo "cannot start: a password in the chart's secret has a quotation mark, a backslash or white space" >&2
    exit 1
    ;;
esac
if [ -z "$ADMIN_PASSWORD" ] || [ -z "${NODE_PASSWORD-unused}" ]; then
  echo "cannot start: a password in the chart's secret is empty" >&2
  exit 1
fi

# Ottla's commands read this file too: kubectl exec POD -- ottla topics list
cp /etc/ottla/client.properties $client
chmod 600 $client
if grep -q '^sasl' $client; then
  echo "sasl.jaas.config=$scram required username=\"admin\" password=\"$ADMIN_PASSWORD\";" >>$client
fi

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
    for name in client external; do
      echo "listener.name.$name.scram-sha-512.sasl.jaas.config=$scram required $admin;"
    done
    for name in internal controller; do
      echo "listener.name.$name.scram-sha-512.sasl.jaas.config=$scram required $node;"
    done
  fi
}

service() {
  echo "admin=$ADMIN_PASSWORD" >/run/ottla/passwords
  case $component in
    registry) sed 's/^/kafkastore./' $client ;;
    connect)
      cat $client
      # Connectors must not get the worker's login, which can read the secrets of all connectors.
      for prefix in producer consumer admin; do sed "/^bootstrap/d; /^sasl.jaas.config/d; s/^/$prefix./" $client; done
      echo "listeners=$SCHEME://$any:8083"
      echo "rest.advertised.host.name=$POD_NAME.$DOMAIN"
      ;;
    console)
      for name in connect schema.registry; do echo "$name.basic.auth.user.info=admin:$ADMIN_PASSWORD"; done
      ;;
  esac
}

# Of two lines with the same key, the later one counts.
{
  if [ "$component" = broker ]; then broker; else service; fi
  cat "/etc/ottla/$component.properties"
} >"$settings"
unset OTTLA_HTTP_LISTENERS # the image's address, on loopback, would override the file's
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
