"""Test RocketMQ itself: runs, load, the verdict, saved runs and known bugs."""
