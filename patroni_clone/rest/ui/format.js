// Formats sizes, durations, times and WAL positions for reading.

export function bytes(number) {
  if (typeof number !== "number") return "unknown";
  const units = ["B", "kB", "MB", "GB", "TB"];
  let value = number, unit = 0;
  while (value >= 1024 && unit < units.length - 1) { value /= 1024; unit += 1; }
  return `${unit ? value.toFixed(1) : value} ${units[unit]}`;
}

// Return a duration in its two largest units, such as "2 min 5 s".
export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  const parts = [[whole / 86400, "d"], [whole / 3600 % 24, "h"], [whole / 60 % 60, "min"], [whole % 60, "s"]];
  const first = parts.findIndex(([count]) => count >= 1);
  if (first < 0) return "0 s";
  return parts.slice(first, first + 2).filter(([count]) => count >= 1)
    .map(([count, unit]) => `${Math.floor(count)} ${unit}`).join(" ");
}

// Return the date and time in the browser's time zone. A value that is not a time is returned unchanged.
export function time(value) {
  const date = new Date(value ?? NaN), two = (number) => String(number).padStart(2, "0");
  if (Number.isNaN(date.getTime())) return plain(value);
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} `
    + [date.getHours(), date.getMinutes(), date.getSeconds()].map(two).join(":");
}

export function relative(value) {
  const seconds = (Date.now() - new Date(value)) / 1000;
  if (Number.isNaN(seconds)) return "";
  return seconds < -1 ? `in ${duration(-seconds)}` : `${duration(seconds)} ago`;
}

export const timeZone = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

export function lsn(position) {
  if (!Number.isInteger(position)) return plain(position);
  return [Math.floor(position / 2 ** 32), position % 2 ** 32].map((half) => half.toString(16).toUpperCase()).join("/");
}

// Convert PostgreSQL's server_version_num, such as 150004, to "15.4".
export function serverVersion(number) {
  const major = Math.floor(number / 10000);
  return major >= 10 ? `${major}.${number % 10000}` : `${major}.${Math.floor(number / 100) % 100}.${number % 100}`;
}

export function plain(value) {
  return value === null || value === undefined ? "–" : typeof value === "object" ? JSON.stringify(value) : String(value);
}

export const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

// Add a final period. The first letter stays as it is, because it may belong to a member's name.
export const sentence = (text) => (/[.!?]$/.test(text) ? text : `${text}.`);
