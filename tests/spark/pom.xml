<?xml version="1.0" encoding="UTF-8"?>
<!-- Only names the libraries of Catalog.java and Queries.java, which Java runs from their sources. Each has a profile, because
     the runtime for Spark has the classes of iceberg-core too, with other signatures. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.lakebase</groupId>
  <artifactId>spark-reader</artifactId>
  <version>0</version>
  <properties>
    <iceberg.version>1.11.0</iceberg.version>
  </properties>
  <dependencies>
    <!-- The SDK for S3. -->
    <dependency>
      <groupId>org.apache.iceberg</groupId>
      <artifactId>iceberg-aws-bundle</artifactId>
      <version>${iceberg.version}</version>
    </dependency>
  </dependencies>
  <profiles>
    <profile>
      <id>Queries</id>
      <dependencies>
        <dependency>
          <groupId>org.apache.spark</groupId>
          <artifactId>spark-sql_2.13</artifactId>
          <version>4.1.2</version>
        </dependency>
        <dependency>
          <groupId>org.apache.iceberg</groupId>
          <artifactId>iceberg-spark-runtime-4.1_2.13</artifactId>
          <version>${iceberg.version}</version>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>Catalog</id>
      <dependencies>
        <dependency>
          <groupId>org.apache.iceberg</groupId>
          <artifactId>iceberg-core</artifactId>
          <version>${iceberg.version}</version>
        </dependency>
        <!-- Has RESTCatalogServlet. -->
        <dependency>
          <groupId>org.apache.iceberg</groupId>
          <artifactId>iceberg-core</artifactId>
          <version>${iceberg.version}</version>
          <classifier>tests</classifier>
        </dependency>
        <dependency>
          <groupId>org.apache.iceberg</groupId>
          <artifactId>iceberg-aws</artifactId>
          <version>${iceberg.version}</version>
        </dependency>
        <dependency>
          <groupId>org.eclipse.jetty</groupId>
          <artifactId>jetty-servlet</artifactId>
          <version>11.0.26</version>
        </dependency>
        <dependency>
          <groupId>org.xerial</groupId>
          <artifactId>sqlite-jdbc</artifactId>
          <version>3.50.3.0</version>
        </dependency>
        <!-- Without a logger, the catalog would not say why it refuses a request. -->
        <dependency>
          <groupId>org.slf4j</groupId>
          <artifactId>slf4j-simple</artifactId>
          <version>2.0.17</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
