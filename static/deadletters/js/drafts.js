// Restore form input and row selection after an expired session or a failed request. Drafts live in this tab's
// sessionStorage, belong to one user, and are deleted once restored or when the user signs out.
"use strict";
{
  const { isEdited, restoreSelection, captureSelection, toast, strings } = deadletters;

  const PREFIX = "deadletters:";
  const SIGNED_OUT_KEY = `${PREFIX}signed-out`; // a timestamp in localStorage, shared by all tabs
  const NOTE_PREFIX = `${PREFIX}note:`;
  const PAGE_PREFIX = `${PREFIX}page:`;
  const DRAFT_FIELDS = "input:not([type=hidden], [type=password], [type=submit], [readonly]), textarea:not([readonly]), select";
  const REJECTED_STATUSES = [403, 413]; // error pages that do not redisplay the form

  const userId = document.body.dataset.userId ?? "";
  const loadedAt = Date.now();
  let shouldRestore = false; // set when a submission fails without returning the form

  // Storage can be disabled or full. The page then works without drafts.
  function tryStorage(operation) {
    try {
      return operation();
    } catch {
      return null;
    }
  }

  const readDraft = (key) => tryStorage(() => JSON.parse(sessionStorage.getItem(key)));
  const draftKeys = () => tryStorage(() => Object.keys(sessionStorage).filter((key) => key.startsWith(PREFIX))) ?? [];
  const signedOutAt = () => Number(tryStorage(() => localStorage.getItem(SIGNED_OUT_KEY)) ?? 0);

  function writeDraft(key, draft) {
    if (userId && signedOutAt() < loadedAt) tryStorage(() => sessionStorage.setItem(key, JSON.stringify({ ...draft, userId, savedAt: Date.now() })));
  }

  function deleteDrafts(predicate = () => true) {
    for (const key of draftKeys()) if (predicate(readDraft(key), key)) sessionStorage.removeItem(key);
  }

  function signOut() {
    tryStorage(() => localStorage.setItem(SIGNED_OUT_KEY, Date.now()));
    deleteDrafts();
  }

  // Fields

  const actionPath = (form) => new URL(form.getAttribute("action") ?? "", location).pathname;
  const postForms = () => [...document.querySelectorAll("main form[method=post]:not([data-sign-in])")];
  const formsWithAction = (path) => postForms().filter((form) => actionPath(form) === path);
  const fieldsNamed = (form, name) => [...form.elements].filter((field) => field.name === name && field.matches(DRAFT_FIELDS));
  const isCheckable = (field) => field.type === "checkbox" || field.type === "radio";
  // Payload editors carry data-no-draft, because a purge cannot reach the browser's storage.
  const shouldSave = (field) => field.name && field.matches(DRAFT_FIELDS) && !field.matches("[data-select-row], [data-draft], [data-no-draft]");

  function serializeField(form, field) {
    const path = actionPath(form);
    const value = isCheckable(field) ? field.checked : field.value;
    return { path, form: formsWithAction(path).indexOf(form), name: field.name, nth: fieldsNamed(form, field.name).indexOf(field), value };
  }

  const findField = ({ path, form, name, nth }) => {
    const formElement = formsWithAction(path)[form];
    return formElement && fieldsNamed(formElement, name)[nth];
  };

  function expandAncestors(field) {
    for (let details = field.closest("details"); details; details = details.parentElement.closest("details")) details.open = true;
  }

  // Return false if the field is not on the page yet. Newer input is never overwritten.
  function restoreField(draft) {
    const field = findField(draft);
    if (!field) return false;
    if (isEdited(field)) return true;
    if (isCheckable(field)) field.checked = draft.value;
    else field.value = draft.value;
    if (isEdited(field)) {
      expandAncestors(field);
      field.dispatchEvent(new Event("input", { bubbles: true }));
    }
    return true;
  }

  // Page drafts

  const pageKey = PAGE_PREFIX + location.pathname;

  function savePage() {
    const fields = postForms().flatMap((form) => [...form.elements].filter((field) => shouldSave(field) && isEdited(field)).map((field) => serializeField(form, field)));
    const selection = captureSelection();
    if (fields.length || selection.ids.length) writeDraft(pageKey, { fields, selection, shouldRestore });
  }

  // A draft is saved whenever a page is left, but restored only after a failure or a history navigation.
  function markDraftsForRestore() {
    for (const key of draftKeys()) {
      const draft = readDraft(key);
      if (key.startsWith(PAGE_PREFIX) && draft) tryStorage(() => sessionStorage.setItem(key, JSON.stringify({ ...draft, shouldRestore: true })));
    }
  }

  function restorePage() {
    const draft = readDraft(pageKey);
    if (!draft?.shouldRestore) return;
    const editedBefore = postForms().flatMap((form) => [...form.elements]).filter(isEdited).length;
    const pending = draft.fields.filter((field) => !restoreField(field));
    if (draft.selection?.ids.length) restoreSelection(draft.selection);
    tryStorage(() => sessionStorage.removeItem(pageKey));
    if (pending.length) writeDraft(pageKey, { ...draft, fields: pending, selection: null });
    const editedAfter = postForms().flatMap((form) => [...form.elements]).filter(isEdited).length;
    if (editedAfter > editedBefore) toast(strings.draftRestored, { sticky: true });
  }

  function initialize() {
    const [navigation] = performance.getEntriesByType("navigation");
    const status = navigation?.responseStatus ?? 200;
    const signIn = document.querySelector("[data-sign-in]");
    if (signIn && !signIn.dataset.signIn) signOut();
    if (!userId) return markDraftsForRestore();
    deleteDrafts((draft) => draft?.userId !== userId || draft.savedAt < signedOutAt());
    if (REJECTED_STATUSES.includes(status) || status >= 500) markDraftsForRestore();
    if (navigation?.type === "back_forward" && readDraft(pageKey)) markDraftsForRestore();
    restorePage();
    deleteDrafts((draft, key) => key.startsWith(PAGE_PREFIX) && !draft.shouldRestore);
  }

  // Note drafts, which survive any navigation until the note is saved

  const noteKey = (textarea) => NOTE_PREFIX + textarea.dataset.draft;

  // The note may have been saved even though the response was lost.
  const isSaved = (text) => [...document.querySelectorAll(".notes .text")].some((note) => note.textContent === text.trim());

  function restoreNotes() {
    for (const textarea of document.querySelectorAll("[data-draft]")) {
      const text = readDraft(noteKey(textarea))?.text ?? "";
      if (isSaved(text)) tryStorage(() => sessionStorage.removeItem(noteKey(textarea)));
      else if (!textarea.value) textarea.value = text;
    }
  }

  document.addEventListener("input", (event) => {
    if (event.target.dataset?.draft) writeDraft(noteKey(event.target), { text: event.target.value });
  });

  // Delete the draft before the swap, or the new textarea would be filled with the note that was just saved.
  document.addEventListener("htmx:beforeSwap", (event) => {
    const { isError, requestConfig, xhr } = event.detail;
    if (isError || xhr.status >= 300 || !requestConfig.elt.matches("form[method=post]")) return;
    for (const textarea of requestConfig.elt.querySelectorAll("[data-draft]")) tryStorage(() => sessionStorage.removeItem(noteKey(textarea)));
  });

  document.addEventListener("htmx:beforeOnLoad", ({ detail }) => {
    if (detail.xhr?.getResponseHeader("HX-Redirect")) shouldRestore = true;
  });
  document.addEventListener("htmx:responseError", ({ detail }) => {
    if (REJECTED_STATUSES.includes(detail.xhr.status)) shouldRestore = true;
  });
  document.addEventListener("htmx:afterSwap", () => {
    restoreNotes();
    restorePage();
  });
  document.addEventListener("submit", (event) => {
    if (event.target.matches("[data-sign-out]")) signOut();
  });
  addEventListener("storage", (event) => {
    if (event.key === SIGNED_OUT_KEY) deleteDrafts();
  });
  addEventListener("pagehide", savePage);

  initialize();
  restoreNotes();
}
