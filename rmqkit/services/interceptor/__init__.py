"""The interceptor stands between clients and real brokers. It records their traffic, and applies message faults.

Only ``server.py`` has sockets and a thread. The other modules get bytes and a clock, and do no I/O.
"""
