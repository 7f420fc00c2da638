// Formats numbers and times. Each unit has a fixed number of decimals, so that columns line up.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenths = new Intl.NumberFormat("en", { minimumFractionDigits: 1, maximumFractionDigits: 1 });

export const count = (number) => (number === null || number === undefined ? "–" : whole.format(number));

/** An estimate, to two significant digits. */
export const about = (number) => `≈ ${whole.format(Number(number.toPrecision(2)))}`;

/** A rate per second, with one decimal below 100. */
export const rate = (number) => (number === 0 || number >= 100 ? whole.format(number) : tenths.format(number));

export const percent = (part, all) => (all === 0 ? "–" : `${tenths.format((part * 100) / all)} %`);

/** Microseconds as milliseconds. */
export const micros = (us) => (us === null || us === undefined ? "–" : `${tenths.format(us / 1000)} ms`);

/** A difference of clocks, with its sign. */
export function offset(us) {
  if (us === null || us === undefined) return "–";
  const shown = tenths.format(Math.abs(us) / 1000);
  const sign = shown === "0.0" ? "±" : us > 0 ? "+" : "−";
  return `${sign}${shown} ms`;
}

/** A length of time in its two largest units. */
export function span(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min ${seconds % 60} s`;
  const hours = Math.floor(minutes / 60);
  if (hours < 48) return `${hours} h ${minutes % 60} min`;
  return `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** A remaining time, with tenths if it is short. */
export const left = (ms) => (ms < 10000 ? `${tenths.format(ms / 1000)} s` : span(ms));

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

export const time = (unixMs) => clock.format(new Date(unixMs));

/** A time of day, with the date unless it is today. */
export function moment(unixMs) {
  const at = new Date(unixMs);
  const today = at.toDateString() === new Date().toDateString();
  return today ? clock.format(at) : `${day.format(at)} ${clock.format(at)}`;
}

/** A key's hash, shortened for display. */
export const shortKey = (key) => key.slice(0, 12);

export const names = (list) => (list.length < 4 ? list.join(", ") : `${list.slice(0, 3).join(", ")} and ${list.length - 3} more`);
