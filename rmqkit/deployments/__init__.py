"""Deployments on several hosts: cluster.yaml, and the files for Compose and Kubernetes."""
