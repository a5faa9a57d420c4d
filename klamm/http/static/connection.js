// The page's connection to `/events`. The server sends an event at least once per second, so silence means that the page is out of date.

const CHECK_INTERVAL_MS = 1000;
const SILENT_CHECKS_MAX = 5;

// Calls `onState` with each state that the server sends, and `onLost` whenever the connection fails or falls silent.
// Every new connection starts with the whole state.
export function followEvents(onState, onLost) {
  let events;
  let silentChecks;
  function connect() {
    silentChecks = 0;
    events = new EventSource("/events");
    events.addEventListener("keep-alive", () => { silentChecks = 0 });
    events.addEventListener("message", event => {
      silentChecks = 0;
      onState(JSON.parse(event.data));
    });
    events.addEventListener("error", onLost);
  }
  connect();
  // Count checks instead of reading a clock. Time passes while a laptop sleeps or the browser freezes a tab, but that says nothing about the server.
  setInterval(() => {
    silentChecks += 1;
    if (silentChecks < SILENT_CHECKS_MAX) return;
    // A silent connection may never recover or close, for example if a tunnel has dropped it.
    events.close();
    onLost();
    connect();
  }, CHECK_INTERVAL_MS);
}
