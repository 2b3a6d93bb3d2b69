// Keep the keyboard focus after an htmx swap: on the equivalent new element, or else on the swapped section.
"use strict";
{
  let savedFocus = null;
  let submitter = null;

  function describe(element) {
    const { tagName, id, name, value } = element;
    return { tagName, id, name, value: tagName === "BUTTON" ? value : null, href: element.getAttribute("href"), text: element.textContent };
  }

  function matchesDescriptor(element, descriptor) {
    if (descriptor.id) return element.id === descriptor.id;
    if (descriptor.name) return element.name === descriptor.name && (descriptor.value === null || element.value === descriptor.value);
    if (descriptor.href !== null) return element.getAttribute("href") === descriptor.href;
    return element.textContent === descriptor.text;
  }

  function findReplacement(section, descriptor) {
    return [...section.querySelectorAll(descriptor.tagName)].find((element) => matchesDescriptor(element, descriptor) && !element.disabled);
  }

  document.addEventListener("submit", (event) => {
    submitter = event.submitter;
  });

  document.addEventListener("htmx:beforeSwap", (event) => {
    const { target } = event.detail;
    const active = document.activeElement;
    const requester = event.detail.requestConfig.elt;
    // The submit button is disabled during the request, so it has already lost the focus.
    const focused = active === document.body && submitter?.form === requester ? submitter : active;
    savedFocus = focused !== document.body && target?.contains(focused) ? { id: target.id, descriptor: describe(focused) } : null;
    if (hasSearched(event.detail)) savedFocus = { id: target.id, descriptor: null };
  });

  // After a search, focus the results so that shortcuts work, unless the user has continued typing.
  function hasSearched({ isError, requestConfig: { elt, parameters } }) {
    const input = document.activeElement;
    const isSearch = elt.matches("form[role=search]") && elt.contains(input) && input.matches("[data-search]");
    return !isError && isSearch && input.value === parameters[input.name];
  }

  document.addEventListener("htmx:oobBeforeSwap", ({ detail }) => {
    const active = document.activeElement;
    if (!detail.target.contains(active)) return;
    // Rows have the same controls, so the focus must stay in its own row.
    const row = active.closest("[data-row][id]");
    savedFocus = { id: row?.id ?? detail.target.id, descriptor: describe(active) };
  });

  document.addEventListener("htmx:afterSwap", () => {
    if (!savedFocus || (savedFocus.descriptor && document.activeElement !== document.body)) return;
    const section = document.getElementById(savedFocus.id);
    const next = section && ((savedFocus.descriptor && findReplacement(section, savedFocus.descriptor)) ?? section);
    savedFocus = null;
    if (!next) return;
    if (next === section && !section.hasAttribute("tabindex")) section.tabIndex = -1;
    next.focus({ preventScroll: true });
  });

  // If nothing was swapped, return the focus to the submit button.
  document.addEventListener("htmx:afterRequest", ({ detail }) => {
    if (document.activeElement === document.body && submitter?.form === detail.requestConfig?.elt) submitter?.focus();
  });
}
