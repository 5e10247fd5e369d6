<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>rmqkit</groupId>
    <artifactId>broker-parent</artifactId>
    <version>0</version>
  </parent>
  <artifactId>guard</artifactId>
  <description>The Java agent that refuses connections and dangerous changes of the configuration, on every version</description>

  <properties>
    <!-- Advice changes a method's result by assigning to a parameter. -->
    <errorprone.exceptions>-Xep:UnusedVariable:OFF</errorprone.exceptions>
  </properties>

  <dependencies>
    <dependency>
      <!-- The version in ../fixes/byte-buddy.sha256. -->
      <groupId>net.bytebuddy</groupId>
      <artifactId>byte-buddy</artifactId>
      <version>1.18.18</version>
    </dependency>
  </dependencies>
</project>
