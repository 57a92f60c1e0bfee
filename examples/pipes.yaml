# The pipes of `make connect-demo`. With your own servers in these variables: ottla connect run examples/pipes.yaml
worker:
  config.providers: env

connectors:
  # Into Ottla.
  orders:
    connector.class: MySql
    database.hostname: 127.0.0.1
    database.port: ${env:MYSQL_PORT}
    database.user: root
    table.include.list: shop.orders
    topic.prefix: mysql
    transforms:
      row: {type: io.debezium.transforms.ExtractNewRecordState}
      id: {type: org.apache.kafka.connect.transforms.ExtractField$Key, field: id}
  requests:
    connector.class: LogFileSource
    files: ${env:TOMCAT_HOME}/logs/access*.log
    format: access
    topic: tomcat.access
  carts:
    connector.class: MongoDb
    mongodb.connection.string: ${env:MONGODB_URL}
    collection.include.list: shop.carts
    topic.prefix: mongo
    transforms:
      document: {type: io.debezium.connector.mongodb.transforms.ExtractNewDocumentState}

  # Out of Ottla.
  search:
    connector.class: OpenSearchSink
    topics: mysql.shop.orders
    connection.url: ${env:OPENSEARCH_URL}
    index.name: orders
  archive:
    connector.class: HdfsSink
    topics: tomcat.access
    hdfs.url: ${env:HDFS_URL}
    hdfs.user: hdfs
    format: parquet
    path: "requests/day={time:yyyy-MM-dd}"
    max.age.ms: 3000
  metrics:
    connector.class: PrometheusSink
    topics: mongo.shop.carts
    url: ${env:PROMETHEUS_URL}/api/v1/write
    metric.name: "cart_{field}"
    value.fields: euros
    timestamp.field: at
  alerts:
    connector.class: EmailSink
    topics: tomcat.access
    transforms:
      errors: {type: ottla.SqlTransform, sql: "SELECT path, status FROM record WHERE status >= 500"}
    host: 127.0.0.1
    port: ${env:SMTP_PORT}
    from: shop@example.org
    to: on-call@example.org
    subject: "{value.path} returned {value.status}"
    body: "{value.path}"
    digest.interval.ms: 3000
