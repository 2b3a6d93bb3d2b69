"""Hide secrets: `text` masks strings, `documents` walks JSON, and `secrets` has the rules that both apply."""
