// State that outlives a component.
import { useLayoutEffect, useState } from "preact/hooks";

export class Store<T> {
  private readonly listeners = new Set<(value: T) => void>();

  constructor(public value: T) {}

  set(value: T) {
    this.value = value;
    for (const listener of this.listeners) listener(value);
  }

  subscribe(listener: (value: T) => void) {
    this.listeners.add(listener);
    return () => void this.listeners.delete(listener);
  }
}

/** Returns the value, and renders the component again when it changes. */
export function useStore<T>(store: Store<T>): T {
  const [, update] = useState(store.value);
  useLayoutEffect(() => store.subscribe(update), [store]);
  return store.value;
}

/** A store that survives a reload. */
export function persisted(area: "localStorage" | "sessionStorage", name: string, initial: string) {
  const store = new Store(initial);
  const key = `basic-agent.${name}`;
  try {
    store.value = window[area].getItem(key) ?? initial;
    store.subscribe((value) => window[area].setItem(key, value));
  } catch {
    // The browser blocks storage, so the value lasts until the next reload.
  }
  return store;
}

export const theme = persisted(
  "localStorage",
  "theme",
  matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light",
);
