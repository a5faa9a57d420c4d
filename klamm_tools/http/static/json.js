// Indents JSON by changing only its white space. Parsing and printing it would round numbers, drop repeated keys and reorder others.

const DEPTH_MAX = 32;   // Deeper levels are not indented further, or the result could grow with the square of the text's length.
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

// A text that is not JSON is returned as it is.
export function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  return text.match(TOKENS).map(token => {
    if (token === "{" || token === "[") {
      depth++;
      return token + lineBreak();
    }
    if (token === "}" || token === "]") {
      depth--;
      return lineBreak() + token;
    }
    if (token === ",") return token + lineBreak();
    return token === ":" ? ": " : token;
  }).join("");
}
