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
  const FORM_ERROR_STATUSES = [409, 422]; // the only error pages that redisplay the form

  const userId = document.body.dataset.userId ?? "";
  const loadedAt = Date.now();
  let shouldRestore = false; // set when a submission fails without returning the form
  let isSubmitted = false; // set when the page is left by submitting a form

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
  const formFields = () => postForms().flatMap((form) => [...form.elements]);
  const isCheckable = (field) => field.type === "checkbox" || field.type === "radio";
  // Payload editors carry data-no-draft, because a purge cannot reach the browser's storage.
  const shouldSave = (field) => field.name && field.matches(DRAFT_FIELDS) && !field.matches("[data-select-row], [data-draft], [data-no-draft]");

  // Forms and choices can move, so a field is never identified by its position. The ID of a radio button is a position.
  const fieldKey = (field) => [actionPath(field.form), field.type === "radio" ? `${field.name}=${field.value}` : field.id || field.name].join(" ");
  const serializeField = (field) => ({ key: fieldKey(field), value: isCheckable(field) ? field.checked : field.value });
  const findField = ({ key }) => formFields().find((field) => field.matches(DRAFT_FIELDS) && fieldKey(field) === key);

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

  // The query string decides which rows a page lists, and htmx can change it.
  const pageKey = (url = location.href) => PAGE_PREFIX + url.split("#")[0];

  function savePage() {
    const fields = formFields().filter((field) => shouldSave(field) && isEdited(field)).map(serializeField);
    const selection = captureSelection();
    if (fields.length || selection.ids.length) writeDraft(pageKey(), { fields, selection, shouldRestore, isSubmitted });
  }

  // A draft is saved whenever a page is left, but restored only after a failure or a history navigation.
  function markDraftsForRestore(predicate = () => true) {
    for (const key of draftKeys()) {
      const draft = readDraft(key);
      if (!key.startsWith(PAGE_PREFIX) || !draft || !predicate(draft, key)) continue;
      tryStorage(() => sessionStorage.setItem(key, JSON.stringify({ ...draft, shouldRestore: true })));
    }
  }

  function restorePage() {
    const draft = readDraft(pageKey());
    if (!draft?.shouldRestore) return;
    const editedBefore = formFields().filter(isEdited).length;
    const pending = draft.fields.filter((field) => !restoreField(field));
    if (draft.selection?.ids.length) restoreSelection(draft.selection);
    tryStorage(() => sessionStorage.removeItem(pageKey()));
    if (pending.length) writeDraft(pageKey(), { ...draft, fields: pending, selection: null });
    const editedAfter = formFields().filter(isEdited).length;
    if (editedAfter > editedBefore) toast(strings.draftRestored, { sticky: true });
  }

  function initialize() {
    const [navigation] = performance.getEntriesByType("navigation");
    const status = navigation?.responseStatus ?? 200;
    const signIn = document.querySelector("[data-sign-in]");
    if (signIn && !signIn.dataset.signIn) signOut();
    if (!userId) return markDraftsForRestore();
    deleteDrafts((draft) => draft?.userId !== userId || draft.savedAt < signedOutAt());
    if (status >= 400 && !FORM_ERROR_STATUSES.includes(status)) markDraftsForRestore();
    if (navigation?.type === "back_forward" && readDraft(pageKey())) markDraftsForRestore();
    // Restore a submitted draft unless this page is the response to its form. A login page may have discarded the form.
    const answeredKey = navigation?.type === "reload" ? null : pageKey(document.referrer);
    markDraftsForRestore((draft, key) => draft.isSubmitted && key !== answeredKey);
    restorePage();
    deleteDrafts((draft, key) => key.startsWith(PAGE_PREFIX) && !draft.shouldRestore);
  }

  // Note drafts, which survive any navigation until the note is saved

  const noteKey = (textarea) => NOTE_PREFIX + textarea.dataset.draft;

  const deleteNoteDraft = (textarea) => tryStorage(() => sessionStorage.removeItem(noteKey(textarea)));
  const countNotes = (text) => [...document.querySelectorAll("#notes .text")].filter((note) => note.textContent === text.trim()).length;

  function restoreNotes() {
    for (const textarea of document.querySelectorAll("[data-draft]")) {
      const { text = "", countAtSubmit = Infinity } = readDraft(noteKey(textarea)) ?? {};
      // The note may have been saved even though the response was lost. An older note with the same text is no proof.
      if (countNotes(text) > countAtSubmit) deleteNoteDraft(textarea);
      else if (!textarea.value) textarea.value = text;
    }
  }

  document.addEventListener("input", (event) => {
    if (event.target.dataset?.draft) writeDraft(noteKey(event.target), { text: event.target.value });
  });

  document.addEventListener("submit", ({ target }) => {
    for (const textarea of target.querySelectorAll("[data-draft]")) {
      writeDraft(noteKey(textarea), { text: textarea.value, countAtSubmit: countNotes(textarea.value) });
    }
  });

  // Requests

  const sentValues = new WeakMap();
  const hasChangedSinceSent = (field) => sentValues.has(field) && sentValues.get(field) !== field.value;
  let unsentFields = []; // the input that the current swap would discard

  document.addEventListener("htmx:beforeSend", ({ detail }) => {
    if (detail.elt.matches("form[method=post]")) for (const field of detail.elt.querySelectorAll(DRAFT_FIELDS)) sentValues.set(field, field.value);
  });

  // The server triggers this event. It comes before the swap, which would fill the new textarea with the draft.
  document.addEventListener("note-saved", ({ target }) => {
    for (const textarea of target.querySelectorAll("[data-draft]")) if (!hasChangedSinceSent(textarea)) deleteNoteDraft(textarea);
  });

  document.addEventListener("htmx:beforeSwap", ({ detail }) => {
    unsentFields = [...(detail.requestConfig.elt.elements ?? [])].filter(hasChangedSinceSent).map(serializeField);
  });

  document.addEventListener("htmx:beforeOnLoad", ({ detail }) => {
    if (detail.xhr?.getResponseHeader("HX-Redirect")) shouldRestore = true;
  });
  document.addEventListener("htmx:afterRequest", ({ detail: { requestConfig, successful } }) => {
    if (!successful && requestConfig?.verb === "post" && requestConfig.elt.isConnected) shouldRestore = true;
  });
  document.addEventListener("htmx:afterSwap", () => {
    for (const field of unsentFields.splice(0)) restoreField(field);
    restoreNotes();
    restorePage();
  });
  document.addEventListener("submit", (event) => {
    if (event.target.matches("[data-sign-out]")) signOut();
    if (event.defaultPrevented || !event.target.matches("[method=post]")) return;
    isSubmitted = true;
    shouldRestore = false; // the answer to this submission decides
  });
  addEventListener("storage", (event) => {
    if (event.key === SIGNED_OUT_KEY) deleteDrafts();
  });
  addEventListener("pagehide", savePage);

  initialize();
  restoreNotes();
}
