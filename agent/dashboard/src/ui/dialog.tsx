// Every change goes through a modal form that explains it, and that stays open if the agent refuses.
import { createContext } from "preact";
import { useContext, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api";
import { useRole, type Role } from "../cluster";
import { visible } from "../format";
import { t, type Message } from "../i18n";
import { refresh } from "../resource";
import type { Parent } from "./basics";
import { Failure } from "./states";
import { toast } from "./toast";

/** A form's non-empty values, by name. */
export type Values = Partial<Record<string, string>>;

interface OpenerProps extends Parent {
  label: Message;
  /** The button is hidden from lesser roles. */
  needs?: Role;
  look?: "primary" | "danger";
  disabled?: boolean;
}

interface DialogProps extends Omit<OpenerProps, "needs"> {
  /** What the change applies to. */
  subject?: string;
  /** The confirmation after `run`, for a change that goes on in the background. */
  done?: Message;
  /** Without it, the dialog only shows its content. */
  run?: (values: Values) => Promise<unknown>;
}

const Closed = createContext<(() => void) | undefined>(undefined);

/** A button that mounts its child, which renders a `Dialog`. */
export function Opener({ label, needs = "admin", look, disabled, children }: OpenerProps) {
  const [open, setOpen] = useState(false);
  if (!useRole(needs)) return null;
  return (
    <>
      <button type="button" class={look} disabled={disabled} onClick={() => setOpen(true)}>
        {t(label)}
      </button>
      {open && <Closed.Provider value={() => setOpen(false)}>{children}</Closed.Provider>}
    </>
  );
}

export function Dialog({ label, subject, look = "primary", disabled, done = "Done: {0}", run, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const heading = useId();
  const closed = useContext(Closed);
  const edited = useRef(false);
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<ApiError>();
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const title = subject ? `${t(label)} · ${visible(subject)}` : t(label);
  const close = () => dialog.current?.close("intended");

  function escape(event: Event) {
    event.preventDefault();
    if (!busy && (!edited.current || confirm(t("Discard your changes?")))) close();
  }

  async function submit(form: HTMLFormElement) {
    if (busy || !run) return;
    setBusy(true);
    toast("");
    try {
      await run(Object.fromEntries([...new FormData(form)].filter(([, value]) => value)) as Values);
      close();
      toast(t(done, title));
      refresh();
    } catch (error) {
      setError(ApiError.from(error));
    }
    setBusy(false);
  }

  return (
    <dialog
      ref={dialog}
      aria-labelledby={heading}
      onCancel={escape}
      // Browsers close a dialog on a repeated Esc even if the page prevents it, so it is opened again.
      onClose={({ currentTarget }) => (currentTarget.returnValue ? closed?.() : currentTarget.showModal())}
    >
      <form
        onInput={() => (edited.current = true)}
        onSubmit={(event) => {
          event.preventDefault();
          void submit(event.currentTarget);
        }}
      >
        <h2 id={heading}>{title}</h2>
        {children}
        {error && <Failure error={error} />}
        <div class="row">
          {/* A request that was sent cannot be taken back. */}
          <button type="button" disabled={busy} onClick={close}>
            {t(run ? "Cancel" : "Close")}
          </button>
          {run && (
            <button class={look} disabled={disabled} aria-busy={busy}>
              {t(label)}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}

/** A button and its dialog. The key closes the dialog if a poll replaces this action with another. */
export const Action = (props: OpenerProps & DialogProps) => (
  <Opener key={props.label} {...props}>
    <Dialog {...props} />
  </Opener>
);
