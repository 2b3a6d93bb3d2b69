// Translated strings, rendered as data attributes by components/js_strings.html.
"use strict";

// The later scripts add the functions that they share to this object.
const deadletters = { strings: document.getElementById("js-strings").dataset };
