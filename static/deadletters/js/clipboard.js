// Copy buttons. The Clipboard API needs HTTPS, so fall back to execCommand, and then to selecting the text.
"use strict";
{
  const { toast, strings } = deadletters;

  const FEEDBACK_MS = 1500;

  function selectText(element) {
    const range = document.createRange();
    range.selectNodeContents(element);
    getSelection().removeAllRanges();
    getSelection().addRange(range);
  }

  // Copy from a hidden textarea, because the visible text may differ from the button's data-copy value.
  function copyWithExecCommand(text) {
    const area = document.createElement("textarea");
    area.value = text;
    area.className = "visually-hidden";
    area.readOnly = true;
    (document.querySelector("dialog[open]") ?? document.body).append(area);
    area.select();
    try {
      return document.execCommand("copy");
    } catch {
      return false;
    } finally {
      area.remove();
    }
  }

  async function writeToClipboard(text) {
    try {
      await navigator.clipboard.writeText(text);
      return true;
    } catch {
      return copyWithExecCommand(text);
    }
  }

  async function copy(button) {
    const field = button.dataset.copyFrom && document.getElementById(button.dataset.copyFrom);
    const isCopied = await writeToClipboard(field ? field.value : button.dataset.copy);
    button.focus();
    if (!isCopied) {
      if (field) {
        field.closest("details").open = true;
        field.focus();
        field.select();
      } else if (button.previousElementSibling) {
        selectText(button.previousElementSibling);
      }
      toast(strings.copyManually);
      return;
    }
    toast(strings.copied);
    button.classList.add("done");
    setTimeout(() => button.classList.remove("done"), FEEDBACK_MS);
  }

  document.addEventListener("click", (event) => {
    const button = event.target.closest("[data-copy], [data-copy-from]");
    if (button) copy(button);
  });
}
