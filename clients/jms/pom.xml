<!-- Names the libraries of QpidJms.java. clients/lib/compiled.py fetches them and compiles the program. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>posthouse</groupId>
  <artifactId>qpid-jms-checks</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.qpid</groupId>
      <artifactId>qpid-jms-client</artifactId>
      <version>2.7.0</version>
    </dependency>
  </dependencies>
</project>
