// Numbers and times as text. A number may be a string, because JSON has large integers as strings.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

/** "1,234" */
export const number = (value) => WHOLE.format(value);

/** "0.25", "1,234" */
export const decimal = (value) => (value < 100 ? String(Number(value.toPrecision(2))) : number(value));

/** "1 file", "3 files" */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${Number(value) === 1 ? one : many}`;

/** "1.5 GiB", as the commands print it. */
export function size(bytes) {
  let [amount, unit] = [Number(bytes), 0];
  for (; amount >= 1024 && unit < UNITS.length - 1; unit++) amount /= 1024;
  const isWhole = unit === 0 || amount >= 10 || Number.isInteger(amount);
  return `${amount.toFixed(isWhole ? 0 : 1)} ${UNITS[unit]}`;
}

/** "1536 MiB": a size that is parsed to the same number of bytes. The largest unit is TiB. */
export function exactSize(bytes) {
  let [amount, unit] = [BigInt(bytes), 0];
  for (; amount % 1024n === 0n && unit < UNITS.indexOf("TiB"); unit++) amount /= 1024n;
  return `${amount} ${UNITS[unit]}`;
}

/** "45 s", "3 min", "5 h", "2 days" */
export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 48 * 3600 ? `${Math.floor(seconds / 3600)} h` : count(Math.floor(seconds / 86400), "day");
}

/** "90 min", "7 days": seconds in the largest unit that needs no rounding. */
export function exactDuration(seconds) {
  if (seconds % 86400 === 0) return count(seconds / 86400, "day");
  if (seconds % 3600 === 0) return `${seconds / 3600} h`;
  return seconds % 60 === 0 ? `${seconds / 60} min` : `${seconds} s`;
}

/** "2026-03-01 14:05:09" in the browser's time zone, from nanoseconds since 1970. */
export function time(ns) {
  const date = new Date(Number(ns) / 1e6);
  const two = (value) => String(value).padStart(2, "0");
  const day = [date.getFullYear(), two(date.getMonth() + 1), two(date.getDate())].join("-");
  return `${day} ${[date.getHours(), date.getMinutes(), date.getSeconds()].map(two).join(":")}`;
}

/** A name with escapes for control characters, changes of direction, and bytes that are not UTF-8. */
export function printable(name) {
  return name.replace(/[\p{Cc}\p{Cs}\p{Bidi_Control}]/gu, (character) => {
    const code = character.charCodeAt(0);
    const isByte = code < 0x80 || (code >= 0xdc80 && code <= 0xdcff);
    const hex = code.toString(16).padStart(4, "0");
    return isByte ? `\\x${hex.slice(2)}` : `\\u${hex}`;
  });
}
