// Checks options for callers without a type checker, where a misspelled name would silently weaken a limit.

/** Node fires a longer timer at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** `types` has the allowed results of `typeof` for each option. */
export function checkOptions<T extends object>(options: T, types: Record<keyof T, string>): void {
  const names = () => Object.keys(types).join(", ");
  if (typeof options !== "object") throw new TypeError(`options: use an object with ${names()}`);
  for (const [name, value] of Object.entries(options)) {
    const type = types[name as keyof T];
    if (!type) throw new TypeError(`${name}: unknown option; use ${names()}`);
    if (value !== undefined && (!type.includes(typeof value) || Number.isNaN(value))) {
      throw new TypeError(`${name}: use a value of type ${type}`);
    }
  }
}

/** A list, also as an environment variable holds it. */
export function list(value: string | readonly string[] = []): string[] {
  return (typeof value === "string" ? value.split(",") : value).map((item) => String(item).trim());
}
