// Requests to the agent that served the page.
import { t } from "./i18n";
import { persisted, Store } from "./store";

export const token = persisted("sessionStorage", "token", "");
export const tenant = persisted("sessionStorage", "tenant", "");
/** Set when the agent refuses the token, or requires one. */
export const unauthorized = new Store(false);

const TIMEOUT_MS = 30_000;

/** The author in the audit log. With a token, the agent records the token's name instead. */
export const by = "dashboard";

export type Query = Record<string, string | number | boolean | null | undefined>;

/** A failed request. The status is 0 if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    readonly next?: string,
  ) {
    super(message);
  }

  static from(error: unknown) {
    return error instanceof ApiError ? error : new ApiError(0, String(error));
  }
}

/** A query string without the empty values. */
export function query(params: Query) {
  const pairs = Object.entries(params).flatMap(([name, value]) => (value ? [[name, String(value)]] : []));
  return pairs.length ? `?${new URLSearchParams(pairs).toString()}` : "";
}

/** A template tag that encodes each value as one path segment. */
export const path = (parts: TemplateStringsArray, ...values: string[]) =>
  String.raw(parts, ...values.map(encodeURIComponent));

interface Options {
  /** A string is sent as it is, anything else as JSON. */
  body?: string | object;
  headers?: Record<string, string>;
  timeout?: number;
}

/** Sends a request to a target below `/v1/`. */
export async function request(method: string, target: string, { body, headers, timeout = TIMEOUT_MS }: Options = {}) {
  // A browser resolves these segments, even encoded ones, and would send the request to another route.
  if (/^[^?]*\/\.\.?([/?]|$)/.test(target))
    throw new ApiError(0, t('A browser cannot use "." or ".." as a name or key.'));
  const credential = token.value;
  const response = await fetch(`v1/${target}`, {
    method,
    body: typeof body === "object" ? JSON.stringify(body) : body,
    cache: "no-store",
    signal: AbortSignal.timeout(timeout),
    headers: {
      ...(body !== undefined && { "Content-Type": "application/json" }),
      ...(credential && { Authorization: `Bearer ${credential}` }),
      ...(tenant.value && /^(data|config)\b/.test(target) && { "Basic-Tenant": tenant.value }),
      ...headers,
    },
  }).catch(() => {
    throw new ApiError(0, t("The agent did not respond."));
  });
  if (response.ok) return response;
  if (response.status === 401 && credential === token.value) unauthorized.set(true);
  if (response.status === 412 && headers?.["If-Match"]) {
    throw new ApiError(
      412,
      t("Someone has changed this in the meantime. Cancel to see the current version, and then try again."),
    );
  }
  if (response.status === 412 && headers?.["If-None-Match"]) {
    throw new ApiError(412, t(target.startsWith("data/") ? "This key already exists." : "This file already exists."));
  }
  const problem = (await response.json().catch(() => ({}))) as { detail?: string; next?: string };
  throw new ApiError(response.status, problem.detail ?? `HTTP ${response.status}`, problem.next);
}

export async function json<T>(method: string, target: string, options?: Options) {
  const response = await request(method, target, options);
  return JSON.parse(await response.text(), keepLargeNumbers) as T;
}

export const post = (target: string, body: object = {}) => request("POST", target, { body });

/** Reads a document or file exactly: the BOM stays, and invalid UTF-8 is an error. */
export async function readText(target: string) {
  const response = await request("GET", target);
  const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(await response.arrayBuffer());
  return { text, version: response.headers.get("ETag")?.split('"')[1] };
}

/** The header that makes a write fail unless `version` is current, or without one, unless the target is new. */
export const ifCurrent = (version?: string | null): Record<string, string> =>
  version ? { "If-Match": `"${version}"` } : { "If-None-Match": "*" };

/** A rounded 64-bit key would name another row, so it becomes a string. */
function keepLargeNumbers(_key: string, value: unknown, context?: { source?: string }) {
  return typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER ? (context?.source ?? value) : value;
}
