<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>rmqkit</groupId>
    <artifactId>broker-parent</artifactId>
    <version>0</version>
  </parent>
  <artifactId>simulator</artifactId>
  <description>Runs three replicas of the fixed Raft in one JVM; see scripts/simulate. No image contains it.</description>
  <!-- It has only test sources, which builds of the image ignore. -->
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>rmqkit</groupId>
      <artifactId>fixes</artifactId>
      <version>0</version>
    </dependency>
    <dependency>
      <groupId>rmqkit</groupId>
      <artifactId>launcher</artifactId>
      <version>0</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-nop</artifactId>
      <version>1.7.36</version>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <executions>
          <execution>
            <goals><goal>testCompile</goal></goals>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
        <executions>
          <execution>
            <phase>test-compile</phase>
            <goals><goal>build-classpath</goal></goals>
            <configuration>
              <outputFile>${project.build.directory}/classpath</outputFile>
              <!-- The trace has the errors that DLedger logs. -->
              <excludeGroupIds>ch.qos.logback</excludeGroupIds>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
