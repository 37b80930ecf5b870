<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>quartet</groupId>
  <artifactId>mirrormaker</artifactId>
  <version>1</version>
  <dependencies>
    <!-- Maven Central has no MirrorMaker 4.4.0, so it cannot share the class path of the other Java programs. -->
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>4.3.2</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
