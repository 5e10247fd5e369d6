"""A small cluster.yaml for the tests of deployments."""


def three_hosts(environment: str = "staging") -> str:
    """A cluster.yaml of one group over the hosts a, b and c."""
    hosts = "".join(
        f"  - {{name: {name}, address: 10.0.0.{n}, cores: 4, memory: 8g}}\n" for n, name in enumerate("abc", 1)
    )
    return f"name: orders\nversion: 4.9.8\nenvironment: {environment}\nhosts:\n{hosts}groups: 1\n"
