<!-- Without this file, RocketMQ's logback prints every class that ArchUnit reads. -->
<configuration>
  <root level="OFF"/>
</configuration>
