"""Make the example connector in `docs/how-to/write-a-connector.md` importable, also by other processes.

This module executes the page's code block titled "myproject/connectors.py", so the tests run the documented code.
"""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/how-to/write-a-connector.md"

(_example,) = re.findall(r'^```python title="myproject/connectors.py"\n(.*?)^```', PAGE.read_text(), re.M | re.S)
exec(compile(_example, PAGE, "exec"))
