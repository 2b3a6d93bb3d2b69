// Translated strings, rendered as data attributes by components/js_strings.html.

export const strings = document.getElementById("js-strings").dataset;
