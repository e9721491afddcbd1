// The view and its filters live in the URL's fragment, `#/logs?node=n1`, so that every screen has a link.
import { query, type Query } from "./api";
import { Store } from "./store";

function parse(): { view: string; params: Partial<Record<string, string>> } {
  const [view, search] = location.hash.slice(2).split("?");
  return { view: view ?? "", params: Object.fromEntries(new URLSearchParams(search)) };
}

export const route = new Store(parse());
addEventListener("hashchange", () => route.set(parse()));

export const link = (view: string, params: Query = {}) => `#/${view}${query(params)}`;

/** A link to the current view with some parameters changed. */
export const linkHere = (params: Query) => link(route.value.view, { ...route.value.params, ...params });

/** Changes parameters without adding to the browser's history. */
export function setParams(params: Query) {
  history.replaceState(null, "", linkHere(params));
  route.set(parse());
}
