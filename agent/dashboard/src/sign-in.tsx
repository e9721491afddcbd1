// Asks for an access token.
import { useState } from "preact/hooks";
import { tenant, token, unauthorized } from "./api";
import { t } from "./i18n";
import { refresh } from "./resource";
import { Snippet } from "./ui/basics";
import { Field } from "./ui/inputs";
import { Preferences } from "./ui/preferences";
import { Failure } from "./ui/states";

/** Reloads the page, so that nothing the token could read stays in memory. */
export function signOut() {
  token.set("");
  tenant.set("");
  location.reload();
}

export function SignIn() {
  const [entered, setEntered] = useState("");

  function submit(event: Event) {
    event.preventDefault();
    tenant.set("");
    // Encoding leaves a real token as it is, and makes anything else a valid header for the agent to refuse.
    token.set(encodeURI(entered.trim()));
    unauthorized.set(false);
    refresh();
  }

  return (
    <main class="sign-in">
      <form class="card" onSubmit={submit}>
        <img src="assets/icon.svg" alt="" width={44} height={44} />
        <h1>{t("Sign in to Basic Agent")}</h1>
        <Field label="Access token">
          <input
            type="password"
            autocomplete="current-password"
            placeholder="bat_…"
            required
            autofocus
            onInput={(event) => setEntered(event.currentTarget.value)}
          />
        </Field>
        {token.value && <Failure error={{ message: t("The token is wrong, expired or revoked.") }} />}
        <button class="primary">{t("Sign in")}</button>
        <small>{t("An administrator can create a token on any node:")}</small>
        <Snippet text="basic-agent access create NAME --role admin" />
      </form>
      <Preferences />
    </main>
  );
}
