<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>rmqkit</groupId>
    <artifactId>broker-parent</artifactId>
    <version>0</version>
  </parent>
  <artifactId>fixes</artifactId>
  <description>The Java agent with the fixes for RocketMQ 4.9.7 and 4.9.8</description>

  <properties>
    <!-- Advice changes a method's result or a field by assigning to a parameter. -->
    <errorprone.exceptions>-Xep:UnusedVariable:OFF</errorprone.exceptions>
  </properties>

  <dependencies>
    <dependency>
      <groupId>rmqkit</groupId>
      <artifactId>common</artifactId>
      <version>0</version>
    </dependency>
    <dependency>
      <!-- The version in byte-buddy.sha256. -->
      <groupId>net.bytebuddy</groupId>
      <artifactId>byte-buddy</artifactId>
      <version>1.18.18</version>
    </dependency>
    <dependency>
      <groupId>com.tngtech.archunit</groupId>
      <artifactId>archunit</artifactId>
      <version>1.5.1</version>
      <scope>test</scope>
      <exclusions>
        <exclusion>
          <!-- RocketMQ's logback needs the older one. -->
          <groupId>org.slf4j</groupId>
          <artifactId>slf4j-api</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
  </dependencies>
</project>
