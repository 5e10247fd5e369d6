"""The known bugs of RocketMQ and its clients, and which of them a failed run or a running broker matches."""
