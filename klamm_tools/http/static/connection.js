// The page's connection to `/events`. The server sends an event at least once per second, whose id is the time of sending, in seconds.
// If those times do not keep up with the page's own timer, the server is silent or the link is too slow, and the page is out of date.

const CHECK_INTERVAL_S = 1;
const LAG_S_MAX = 5;
const CLOCK_TOLERANCE = 1.01;   // Otherwise a slightly slow clock on the server would add up to a lag.

// Calls `onState` with each state that the server sends, and `onLost` whenever the connection fails or falls behind.
// Every new connection starts with the whole state.
export function followEvents(onState, onLost) {
  let events;
  let lagS;
  let sentS;
  function catchUp(event) {
    const previousS = sentS;
    sentS = Number(event.lastEventId);
    lagS = Math.max(0, lagS - (sentS - previousS) * CLOCK_TOLERANCE);
  }
  function connect() {
    lagS = 0;
    events = new EventSource("/events");
    events.addEventListener("open", () => { lagS = 0; sentS = 0 });
    events.addEventListener("keep-alive", catchUp);
    events.addEventListener("message", event => {
      catchUp(event);
      onState(JSON.parse(event.data));
    });
    events.addEventListener("error", onLost);
  }
  connect();
  // Count checks instead of reading a clock. Time passes while a laptop sleeps or the browser freezes a tab, but that says nothing about the server.
  setInterval(() => {
    lagS += CHECK_INTERVAL_S;
    if (lagS < LAG_S_MAX) return;
    // A silent connection may never recover or close, for example if a tunnel has dropped it. A slow one has a backlog of old states.
    events.close();
    onLost();
    connect();
  }, CHECK_INTERVAL_S * 1000);
}
