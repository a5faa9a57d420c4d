// Keeps a scrolling box at its end, where new content appears, unless the user has scrolled away.

const SLACK_PX = 4;
const ROUNDING_PX = 1;   // Zooming can move the box this far.
const AXES = {
  x: {position: "scrollLeft", visible: "clientWidth", total: "scrollWidth", backwardKeys: ["ArrowLeft"]},
  y: {position: "scrollTop", visible: "clientHeight", total: "scrollHeight", backwardKeys: ["ArrowUp", "PageUp", "Home"]},
};

// Follow the end of `box`, which must have a single child, along the axis "x" or "y". `onChange` is told whether the box is following.
// Returns a function that turns following on or off.
export function followEnd(box, axis, onChange = () => {}) {
  const {position, visible, total, backwardKeys} = AXES[axis];
  let isFollowing = true;
  let knownPosition = 0;
  function follow(shouldFollow) {
    isFollowing = shouldFollow;
    // When old content is removed, scroll anchoring moves the box backward, which would look like the user's scrolling.
    box.style.overflowAnchor = isFollowing ? "none" : "auto";
    if (isFollowing) box[position] = box[total];
    knownPosition = box[position];
    onChange(isFollowing);
  }
  box.addEventListener("scroll", () => {
    // This event also fires after `follow` has scrolled, and when shrinking content pulls the end backward.
    const movedPx = box[position] - knownPosition;
    const isAtEnd = box[position] + box[visible] >= box[total] - SLACK_PX;
    knownPosition = box[position];
    if (movedPx < -ROUNDING_PX && !isAtEnd) follow(false);
    if (movedPx > 0 && isAtEnd) follow(true);
  });
  // A key starts an animation, which moves the box some frames later, or never: following new content cancels it, and a busy browser may drop it.
  box.addEventListener("keydown", ({key, shiftKey, altKey, ctrlKey, metaKey}) => {
    const hasModifier = shiftKey || altKey || ctrlKey || metaKey;
    if (backwardKeys.includes(key) && !hasModifier && box[position] > 0) follow(false);
  });
  const observer = new ResizeObserver(() => follow(isFollowing || box[total] <= box[visible]));
  observer.observe(box);
  observer.observe(box.firstElementChild);
  return follow;
}
