<project>
  <modelVersion>4.0.0</modelVersion>
  <!-- The same versions as in examples/spring-boot, so that nothing more is downloaded. -->
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>3.3.5</version>
    <relativePath/>
  </parent>
  <groupId>probe</groupId>
  <artifactId>probe</artifactId>
  <version>1.0</version>

  <properties>
    <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Drocketmq.log.root=target/logs</argLine>
    <testcontainers.version>1.21.4</testcontainers.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-spring-boot-starter</artifactId>
      <version>2.3.4</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-test</artifactId>
      <exclusions>
        <exclusion>
          <groupId>org.mockito</groupId>
          <artifactId>*</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>rmqkit</groupId>
      <artifactId>rmqkit-junit5</artifactId>
      <version>0.1.0</version>
    </dependency>
    <dependency>
      <groupId>org.testcontainers</groupId>
      <artifactId>junit-jupiter</artifactId>
    </dependency>
  </dependencies>
</project>
