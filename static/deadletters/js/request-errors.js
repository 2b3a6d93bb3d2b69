// Show an error message when an htmx request fails, leaving the user's input in place.
"use strict";
{
  const { isPoll, markStale, toast, strings } = deadletters;

  const STRING_BY_STATUS = {
    400: "invalid",
    403: "forbidden",
    404: "notFound",
    409: "conflict",
    413: "tooLarge",
    422: "invalid",
    502: "unavailable",
    503: "unavailable",
    504: "timeout",
  };
  const SWAPPED_STATUSES = [400, 409, 422]; // see responseHandling in base.html
  const MAX_MESSAGE_LENGTH = 300;

  // A form shows its error inline. Other elements use a toast.
  function showError(element, text) {
    if (!element?.isConnected || !element.matches("form[method=post]")) return toast(text, { sticky: true });
    clearError(element);
    const message = document.createElement("p");
    message.className = "field-error failure";
    message.setAttribute("role", "alert");
    element.append(message);
    message.textContent = text;
  }

  function clearError(element) {
    element.querySelectorAll?.(":scope > .failure").forEach((message) => message.remove());
  }

  function handleFailure(event, text, staleReason = "") {
    const element = event.detail.requestConfig?.elt ?? event.detail.elt;
    if (isPoll(element)) markStale(element, staleReason);
    else showError(element, text);
  }

  const isFullPage = (text) => /^\s*(<!doctype|<html)/i.test(text);
  const contentType = (xhr) => xhr.getResponseHeader("Content-Type") ?? "";

  // Return the response body if it is a short plain-text message.
  function serverMessage(xhr) {
    const text = xhr.responseText.trim();
    return contentType(xhr).startsWith("text/plain") && text && text.length <= MAX_MESSAGE_LENGTH ? text : "";
  }

  function errorMessage(xhr) {
    return serverMessage(xhr) || strings[STRING_BY_STATUS[xhr.status]] || strings.failed;
  }

  document.addEventListener("htmx:beforeRequest", (event) => clearError(event.detail.elt));

  // A login page or a proxy can answer with any status and any content.
  const isFromDashboard = (xhr) => xhr.getResponseHeader("X-Dashboard") !== null;

  // Never swap a full page or plain text into the place of a fragment.
  const isFragment = (xhr) =>
    isFromDashboard(xhr) && (xhr.responseText === "" || (contentType(xhr).startsWith("text/html") && !isFullPage(xhr.responseText)));

  // The poll of components/poll.html asks for a full page, and selects its parts.
  const isPolledPage = ({ requestConfig, xhr }) => requestConfig.elt.id === "page-poll" && xhr.getResponseHeader("X-Version");

  document.addEventListener("htmx:beforeSwap", (event) => {
    const { shouldSwap, xhr } = event.detail;
    if (isFromDashboard(xhr) && (!shouldSwap || isFragment(xhr) || isPolledPage(event.detail))) return;
    event.detail.shouldSwap = false;
    event.detail.isError = true;
  });
  document.addEventListener("htmx:sendError", (event) => handleFailure(event, strings.offline));
  document.addEventListener("htmx:timeout", (event) => handleFailure(event, strings.timeout));
  document.addEventListener("htmx:responseError", (event) => {
    const { xhr } = event.detail;
    if (SWAPPED_STATUSES.includes(xhr.status) && isFragment(xhr)) return;
    const staleReason = xhr.status === 503 && isFromDashboard(xhr) ? serverMessage(xhr) : "";
    handleFailure(event, xhr.status < 400 ? strings.unexpected : errorMessage(xhr), staleReason);
  });
}
