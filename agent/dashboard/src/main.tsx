// Entry point: applies the preferences, and shows the sign-in form or the dashboard.
import { render } from "preact";
import { json, token, unauthorized } from "./api";
import { IdentityContext, type Identity } from "./cluster";
import { language } from "./i18n";
import { useResource } from "./resource";
import { Shell } from "./shell";
import { SignIn } from "./sign-in";
import { theme, useStore } from "./store";
import { Loaded } from "./ui/states";
import "uplot/dist/uPlot.min.css";
import "./styles/base.css";
import "./styles/shell.css";
import "./styles/components.css";
import "./styles/views.css";

function App() {
  // Set during rendering, because charts read the theme's colours before a parent's effects run.
  document.documentElement.dataset.theme = useStore(theme);
  document.documentElement.lang = useStore(language);
  const refused = useStore(unauthorized);
  const identity = useResource(useStore(token), () => json<Identity | { role: null }>("GET", "access/self"));
  if (refused) return <SignIn />;
  return (
    <Loaded from={identity}>
      {(identity) =>
        identity.role ? (
          <IdentityContext.Provider value={identity}>
            <Shell />
          </IdentityContext.Provider>
        ) : (
          <SignIn />
        )
      }
    </Loaded>
  );
}

render(<App />, document.body);
