# The hooks use the pinned tools in .venv, which `make lint` installs.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types: [python]
      - id: complexipy
        name: complexipy
        entry: .venv/bin/complexipy
        language: system
        types: [python]
        pass_filenames: false
      - id: djade
        name: djade
        entry: .venv/bin/djade --target-version 6.0
        language: system
        files: ^templates/.*\.html$
      - id: import-contracts
        name: import contracts
        entry: .venv/bin/lint-imports
        language: system
        types: [python]
        pass_filenames: false
