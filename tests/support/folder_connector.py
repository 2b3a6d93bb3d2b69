"""Make the example connector in `docs/reference/connectors.md` importable, also by other processes.

This module executes the page's code block titled "myproject/connectors.py", so the tests run the documented code.
"""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/reference/connectors.md"

(_example,) = re.findall(r'^```python title="myproject/connectors.py"\n(.*?)^```', PAGE.read_text(), re.M | re.S)
exec(compile(_example, PAGE, "exec"))
