"""Find out which tests a command ran, and how they ended. ``collector.py`` combines the sources."""
