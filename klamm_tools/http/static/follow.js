// Keeps a scrolling box at its end, where new content appears, unless the user has scrolled away.

const SLACK_PX = 4;
const AXES = {x: ["scrollLeft", "clientWidth", "scrollWidth"], y: ["scrollTop", "clientHeight", "scrollHeight"]};

// Follow the end of `box`, which must have a single child, along the axis "x" or "y". `onChange` is told whether the box is following.
// Returns a function that turns following on or off.
export function followEnd(box, axis, onChange = () => {}) {
  const [position, visible, total] = AXES[axis];
  const sizes = () => [box.clientWidth, box.clientHeight, box[total]].join();
  let isFollowing = true, knownSizes = sizes(), knownPosition = 0;
  function follow(shouldFollow) {
    isFollowing = shouldFollow;
    knownSizes = sizes();
    if (isFollowing) box[position] = box[total];
    knownPosition = box[position];
    onChange(isFollowing);
  }
  box.addEventListener("scroll", () => {
    // This event also fires after a resize, and after a script has scrolled. Only the user's own scrolling counts.
    if (sizes() !== knownSizes || box[position] === knownPosition) return;
    knownPosition = box[position];
    isFollowing = box[position] + box[visible] >= box[total] - SLACK_PX;
    onChange(isFollowing);
  });
  const observer = new ResizeObserver(() => follow(isFollowing || box[total] <= box[visible]));
  observer.observe(box);
  observer.observe(box.firstElementChild);
  return follow;
}
