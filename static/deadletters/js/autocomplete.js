// Turn the search input into a combobox that suggests completions for the word before the caret.
"use strict";
{
  const searchInput = () => document.getElementById("search");
  const listbox = () => document.getElementById("suggestions");
  const options = () => [...listbox().querySelectorAll("[role=option]")];
  const selected = () => listbox().querySelector("[aria-selected=true]");
  const LAST_WORD = /(?:[a-z_]{1,40}:)?(?:"[^"]*|[^\s"]*)$/;

  let closed = true; // responses that arrive after closing stay hidden

  function addAriaAttributes() {
    const input = searchInput();
    if (!input || input.hasAttribute("role")) return;
    input.setAttribute("role", "combobox");
    input.setAttribute("aria-autocomplete", "list");
    input.setAttribute("aria-controls", "suggestions");
    input.setAttribute("aria-expanded", "false");
  }

  function render() {
    const isOpen = !closed && options().length > 0 && document.activeElement === searchInput();
    listbox().hidden = !isOpen;
    searchInput().setAttribute("aria-expanded", String(isOpen));
    const active = isOpen ? selected() : null;
    if (active) searchInput().setAttribute("aria-activedescendant", active.id);
    else searchInput().removeAttribute("aria-activedescendant");
  }

  function select(option) {
    selected()?.setAttribute("aria-selected", "false");
    option?.setAttribute("aria-selected", "true");
    option?.scrollIntoView({ block: "nearest" });
    render();
  }

  function moveSelection(direction) {
    const all = options();
    if (listbox().hidden) return false;
    const index = all.indexOf(selected());
    select(index < 0 ? all.at(direction > 0 ? 0 : -1) : all[(index + direction + all.length) % all.length]);
    return true;
  }

  function accept(option) {
    const input = searchInput();
    const before = input.value.slice(0, input.selectionStart);
    const after = input.value.slice(input.selectionStart);
    const separator = "complete" in option.dataset && !after.startsWith(" ") ? " " : "";
    const completed = before.replace(LAST_WORD, "") + option.dataset.text + separator;
    input.value = completed + after;
    input.setSelectionRange(completed.length, completed.length);
    listbox().replaceChildren();
    render();
    input.dispatchEvent(new Event("input", { bubbles: true }));
  }

  function close() {
    closed = true;
    listbox().replaceChildren();
    render();
  }

  const KEY_HANDLERS = {
    ArrowDown: () => moveSelection(1),
    ArrowUp: () => moveSelection(-1),
    Enter: () => (selected() && !listbox().hidden ? (accept(selected()), true) : (close(), false)),
    Tab: () => (selected() && !listbox().hidden ? (accept(selected()), true) : false),
    Escape: () => (closed ? false : (close(), true)),
  };

  // Use the capture phase to run before the page shortcuts, so that Escape only closes the suggestions.
  document.addEventListener("keydown", (event) => {
    if (event.target !== searchInput() || event.isComposing || event.ctrlKey || event.metaKey || event.altKey) return;
    if (KEY_HANDLERS[event.key]?.()) event.preventDefault();
  }, { capture: true });

  for (const type of ["input", "focusin"]) {
    document.addEventListener(type, (event) => {
      if (event.target === searchInput()) closed = false;
    });
  }

  document.addEventListener("pointerdown", (event) => {
    const option = event.target.closest?.("#suggestions [role=option]");
    if (!option) return;
    event.preventDefault(); // keep the focus in the input
    accept(option);
  });

  document.addEventListener("focusout", (event) => {
    if (event.target === searchInput()) close();
  });

  // Send only the text before the caret.
  document.addEventListener("htmx:configRequest", (event) => {
    if (event.detail.elt !== searchInput()) return;
    event.detail.parameters.search = searchInput().value.slice(0, searchInput().selectionStart);
  });

  document.addEventListener("htmx:afterSwap", () => {
    if (!searchInput()) return;
    addAriaAttributes();
    render();
  });

  addAriaAttributes();
}
