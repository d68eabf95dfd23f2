// Replaces the content every second. Unlike a reload, this survives the node's restart.
async function refresh() {
  try {
    const response = await fetch(location.origin + location.pathname, { signal: AbortSignal.timeout(5000) });
    const html = await response.text();
    const start = html.indexOf("<main>");
    if (start < 0) throw new Error(response.statusText);
    // A replacement would clear text that the reader is about to copy.
    if (getSelection().isCollapsed) {
      document.querySelector("main").outerHTML = html.slice(start, html.lastIndexOf("</main>"));
    }
    document.body.classList.remove("stale");
  } catch {
    document.body.classList.add("stale");
  }
  setTimeout(refresh, 1000);
}
setTimeout(refresh, 1000);
