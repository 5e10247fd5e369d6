"""RocketMQ's remoting protocol and stored messages as bytes, without I/O."""
