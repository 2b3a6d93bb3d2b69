"""The example connector of the reference, in a module that other processes can import."""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/reference/connectors.md"

(_example,) = re.findall(r'^```python title="myproject/connectors.py"\n(.*?)^```', PAGE.read_text(), re.M | re.S)
exec(compile(_example, PAGE, "exec"))
