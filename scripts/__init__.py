"""Makes ``scripts.runner`` one package for noxfile.py and for mypy."""
