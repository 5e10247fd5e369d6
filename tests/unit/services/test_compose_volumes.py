"""A service from the user's Compose file never writes to the volumes of the user's own project."""

from rmqkit.services.fixtures.compose import _isolated


def test_only_a_volume_in_memory_keeps_its_options():
    in_memory = {"type": "tmpfs", "device": "tmpfs"}
    volumes = {
        "bound": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/db"}},
        "remote": {"driver": "cloud", "name": "orders"},
        "scratch": {"driver_opts": in_memory},
        "shared": {"external": True, "name": "shared"},
    }
    assert _isolated({"services": {}, "volumes": volumes}, "test")["volumes"] == {
        "bound": {"name": "test_bound"},
        "remote": {"name": "test_remote"},
        "scratch": {"name": "test_scratch", "driver_opts": in_memory},
        "shared": {"external": True, "name": "shared"},
    }
