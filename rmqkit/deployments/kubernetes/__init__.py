"""The backend for a cluster in a Kubernetes namespace. ``attach.py`` is its entry point."""
