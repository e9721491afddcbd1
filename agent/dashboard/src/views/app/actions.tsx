// The buttons that deploy, roll back and download a backup.
import { ApiError, post, request } from "../../api";
import { visible } from "../../format";
import { t } from "../../i18n";
import { Snippet } from "../../ui/basics";
import { Action } from "../../ui/dialog";
import { Checkbox, Field, Reason } from "../../ui/inputs";
import { isActive, type DeploymentList } from "../deployments";

/** The timeout covers the whole transfer. */
const DOWNLOAD_TIMEOUT_MS = 3_600_000;
/** The browser needs the object URL until it has begun to save the file. */
const OBJECT_URL_LIFETIME_MS = 60_000;

/** Without a list, the target of a rollback is unknown, so only a deployment is offered. */
export function DeployActions({ list }: { list?: DeploymentList }) {
  const active = list?.items.find(isActive);
  if (active?.is_paused) return <PausedActions key={active.id} version={active.version} />;
  const target = list?.rollback_to;
  return (
    <>
      <Action
        label="Deploy"
        look="primary"
        done="Started: {0}"
        disabled={!!active}
        run={({ version, pause, overwrite, ...reason }) =>
          post("deployments", { version: version?.trim(), pause: !!pause, overwrite: !!overwrite, ...reason })
        }
      >
        <p>{t("The nodes install the version one at a time. If it fails, they return to the current version.")}</p>
        <Field label="Version">
          <input name="version" required autocomplete="off" autocapitalize="off" spellcheck={false} />
        </Field>
        <Checkbox name="pause" label="Pause after the first node" />
        <Overwrite />
        <Reason />
      </Action>
      {/* The key closes the dialog if another deployment changes the target. */}
      <Action
        key={target}
        label="Roll back"
        look="danger"
        done="Started: {0}"
        subject={target ?? undefined}
        disabled={!target || !!active}
        run={({ overwrite, ...reason }) => post("deployments", { rollback: true, overwrite: !!overwrite, ...reason })}
      >
        <p>
          {t(
            "The nodes return to {0} one at a time. The data and its migrations are not rolled back.",
            visible(target ?? ""),
          )}
        </p>
        <Overwrite />
        <Reason />
      </Action>
    </>
  );
}

const Overwrite = () => <Checkbox name="overwrite" label="Overwrite code that was changed by hand (--overwrite)" />;

const PausedActions = ({ version }: { version: string }) => (
  <>
    <Action
      label="Continue"
      look="primary"
      done="Started: {0}"
      subject={version}
      run={(reason) => post("deployments", { continue: true, ...reason })}
    >
      <p>{t("The other nodes install this version too.")}</p>
      <Reason />
    </Action>
    <Action
      label="Roll back"
      look="danger"
      done="Started: {0}"
      run={(reason) => post("deployments", { rollback: true, ...reason })}
    >
      <p>
        {t(
          "The paused deployment ends, and the updated node returns to the previous version. The data is not rolled back.",
        )}
      </p>
      <Reason />
    </Action>
  </>
);

export const DownloadBackup = ({ node }: { node: string }) => (
  <Action label="Back up" subject={node} run={() => download(node)}>
    <p>
      {t("This node takes a backup now, and your browser saves it. The file is not encrypted, so keep it private.")}
    </p>
    <p>{t("The browser holds the whole file until it is complete. For a large backup, run this on a host:")}</p>
    <Snippet text="sudo basic-agent backup --output FILE" />
  </Action>
);

/** A plain link could not send the token, and would not show the agent's refusal. */
async function download(node: string) {
  const response = await request("GET", "backup", { timeout: DOWNLOAD_TIMEOUT_MS });
  const file = await response.blob().catch(() => {
    throw new ApiError(0, t("The backup was interrupted, and nothing was saved."));
  });
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(file);
  anchor.download = `${node}-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.backup`;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), OBJECT_URL_LIFETIME_MS);
}
