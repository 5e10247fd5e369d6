# The hooks use the locked tools in .venv, which `scripts/test lint` installs, so they agree with CI.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --force-exclude --fix
        language: system
        types_or: [python, pyi]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, pyi]
      - id: shellcheck
        name: ShellCheck
        entry: .venv/bin/shellcheck --external-sources
        language: system
        types: [shell]
      - id: dependencies
        name: the lock file fits pyproject.toml
        entry: .venv/bin/python -m pytest -q tests/unit/test_lock_file.py
        language: system
        files: ^(pyproject\.toml|requirements-dev\.txt)$
        pass_filenames: false
