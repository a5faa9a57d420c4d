// The page's connection to `/events`. The server sends an event at least once per second, whose id is the time of sending, in seconds.
// If those times do not keep up with the page's own, the server is silent, or the link or the browser is too slow, and the page is out of date.

const CHECK_INTERVAL_S = 1;
const LAG_S_MAX = 5;
const CLOCK_TOLERANCE = 1.01;   // Otherwise a slightly slow clock on the server would add up to a lag.
const REST_MS_MAX = 1000;   // Between drawing two states.

// Calls `onState` with the newest state that the server has sent, and `onLost` whenever the connection fails or falls behind.
// Every new connection starts with the whole state.
export function followEvents(onState, onLost) {
  let events;
  let lagS;
  let sentS;
  let fastestS;   // The smallest `delayS` of this connection's events, which stands for no delay at all.
  let newest = null;   // The JSON of a state that has not been drawn.
  let restMs = 0;
  const delayS = () => performance.now() / 1000 - sentS * CLOCK_TOLERANCE;
  function catchUp(event) {
    const previousS = sentS;
    sentS = Number(event.lastEventId);
    lagS = Math.max(0, lagS - (sentS - previousS) * CLOCK_TOLERANCE);
    fastestS = Math.min(fastestS, delayS());
  }
  function draw() {
    if (newest === null) return;
    // A busy browser also starves the timer that counts `lagS`, so only the clock shows that it is behind.
    if (delayS() - fastestS >= LAG_S_MAX) return reconnect();
    const beganMs = performance.now(), state = JSON.parse(newest);
    newest = null;
    onState(state);
    restMs = Math.min(performance.now() - beganMs, REST_MS_MAX);
  }
  function lose() {
    newest = null;
    onLost();
  }
  function connect() {
    lagS = 0;
    events = new EventSource("/events");
    events.addEventListener("open", () => { lagS = 0; sentS = 0; fastestS = Infinity });
    events.addEventListener("keep-alive", catchUp);
    events.addEventListener("message", event => {
      catchUp(event);
      // States can arrive faster than they are drawn. The rest lets the browser read those that are waiting, of which only the last counts.
      if (newest === null) setTimeout(draw, restMs);
      newest = event.data;
    });
    events.addEventListener("error", lose);
  }
  // A silent connection may never recover or close, for example if a tunnel has dropped it. A slow one has a backlog of old states.
  function reconnect() {
    events.close();
    lose();
    connect();
  }
  connect();
  // Count checks instead of reading a clock. Time passes while a laptop sleeps or the browser freezes a tab, but that says nothing about the server.
  setInterval(() => {
    lagS += CHECK_INTERVAL_S;
    if (lagS >= LAG_S_MAX) reconnect();
  }, CHECK_INTERVAL_S * 1000);
}
