"""Deployments on several hosts: cluster.yaml, the files for Compose and Kubernetes, and the doctor."""
