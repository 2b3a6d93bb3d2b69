// Entry point. The pages work without JavaScript; each module adds one enhancement.

import "./theme-switch.js";
import "./clipboard.js";
import "./drafts.js";
import "./request-errors.js";
import "./focus.js";
import "./forms.js";
import "./shortcuts.js";
import "./selection.js";
import "./polling.js";
import "./auto-hide.js";
import "./rows.js";
import "./autocomplete.js";
import "./scroll-focus.js";
import "./times.js";
