<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ottla.example</groupId>
  <artifactId>oidc</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>no.nav.security</groupId>
      <artifactId>mock-oauth2-server</artifactId>
      <version>2.3.0</version>
    </dependency>
  </dependencies>
</project>
