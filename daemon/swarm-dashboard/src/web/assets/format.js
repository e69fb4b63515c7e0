// Numbers and names as text.

const collator = new Intl.Collator("en", { numeric: true });

/** Sorts `web.2` before `web.10`. The ID keeps the order of equal names stable. */
export function byName(a, b) {
  return collator.compare(a.name, b.name) || collator.compare(a.id, b.id);
}

/** IPv6 subnets have too many addresses for digits. */
export function count(number) {
  return number < 1e9 ? number.toLocaleString("en") : `2^${Math.round(Math.log2(number))}`;
}

export function plural(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}

export function roundTrip(microseconds) {
  if (microseconds === null) return "–";

  const milliseconds = microseconds / 1000;
  return `${milliseconds.toFixed(milliseconds < 10 ? 2 : 0)} ms`;
}

export function traffic(bytesPerSecond) {
  if (bytesPerSecond === null) return "–";

  const units = ["B/s", "kB/s", "MB/s", "GB/s"];
  const power = Math.min(Math.floor(Math.log10(Math.max(bytesPerSecond, 1)) / 3), units.length - 1);
  const value = bytesPerSecond / 1000 ** power;
  return `${value.toFixed(power > 0 && value < 10 ? 1 : 0)} ${units[power]}`;
}

/** The time of day, with the date unless that is today. */
export function time(milliseconds) {
  const date = new Date(milliseconds);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString("en-GB") : date.toLocaleString("sv");
}

export function port({ published, target, protocol, mode }) {
  return `${published || "any"} → ${target}/${protocol}${mode === "host" ? " on its node" : ""}`;
}

/** The name of a task of a global service ends with the long ID of its node. */
export function workloadName(workload) {
  return workload.name.replace(`.${workload.node}`, "");
}

export function shortened(text, length) {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

export function capitalised(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
