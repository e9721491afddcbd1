// Loads and polls data for a component.
import { useLayoutEffect, useState } from "preact/hooks";
import { ApiError, json } from "./api";
import { Store } from "./store";

/** After a failed poll it has both the error and the last data. */
export interface Resource<T> {
  data?: T;
  error?: ApiError;
}

/** The polling interval for what rarely changes. */
export const SLOW_POLL_MS = 30_000;

const refreshes = new Store(null);

/** Polls everything now, and repeats the one-time loads that failed. */
export const refresh = () => refreshes.set(null);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) refresh();
});

/**
 * Calls `load` when `key` changes, and then every `interval` ms unless that is 0. A null key loads nothing.
 * Calls never overlap, and a hidden tab does not poll.
 */
export function useResource<T>(key: string | null, load: (previous?: T) => Promise<T>, interval = 0): Resource<T> {
  const [state, setState] = useState<Resource<T> & { key?: string }>({});
  // A layout effect is cleaned up at once, so a closed view never polls what was just deleted.
  useLayoutEffect(() => {
    if (key === null) return undefined;
    let current: Resource<T> = state.key === key ? state : {};
    let timer: number | undefined;
    let stopped = false;
    let requested = 0;

    const poll = async () => {
      if (requested++) return;
      clearTimeout(timer);
      try {
        current = { data: await load(current.data) };
      } catch (error) {
        current = { data: current.data, error: ApiError.from(error) };
      }
      if (stopped) return;
      setState({ ...current, key });
      const delay = requested > 1 ? 0 : interval;
      requested = 0;
      if (interval && !document.hidden) timer = window.setTimeout(() => void poll(), delay);
    };

    void poll();
    const unsubscribe = refreshes.subscribe(() => {
      if (interval || current.error) void poll();
    });
    return () => {
      stopped = true;
      clearTimeout(timer);
      unsubscribe();
    };
  }, [key, interval]);
  return state.key === key ? state : {};
}

/** Polls a JSON route. */
export function useApi<T>(target: string | null, interval = 3000): Resource<T> {
  return useResource(target, () => json<T>("GET", target ?? ""), interval);
}
