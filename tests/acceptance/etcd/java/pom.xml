<!-- Only gives the class path for Calls.java. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>balsa</groupId>
  <artifactId>jetcd-calls</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>0.8.5</version>
    </dependency>
  </dependencies>
</project>
