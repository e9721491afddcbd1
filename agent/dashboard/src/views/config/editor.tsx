// Edits a shared file. The agent validates the draft and returns a diff before anything is published.
import { Lock } from "lucide";
import { useState } from "preact/hooks";
import { by, ifCurrent, json, query, readText, request, tenant } from "../../api";
import { useRole } from "../../cluster";
import { t } from "../../i18n";
import { useResource } from "../../resource";
import { setParams } from "../../router";
import { Store, useStore } from "../../store";
import { Card } from "../../ui/basics";
import { Editor } from "../../ui/code";
import { Delete } from "../../ui/delete";
import { Dialog, Opener, type Values } from "../../ui/dialog";
import { Reason } from "../../ui/inputs";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Changes } from "./changes";
import { fileTarget, fileTitle, type Comparison, type FileProps } from "./model";
import { Audience } from "./release";

interface Draft {
  text: string;
  /** The version at which editing began. */
  version?: string;
}

/** Drafts survive a visit to another view. They may be secret, so they stay out of the browser's storage. */
const drafts = new Store<Partial<Record<string, Draft>>>({});
addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.value).some(Boolean)) event.preventDefault();
});

export function FileEditor({ file, draftId }: FileProps & { draftId: string }) {
  const writable = useRole("write");
  const [reveal, setReveal] = useState(false);
  const masked = file.current?.secret && !reveal;
  const version = file.current?.version;
  const stored = useResource<Draft>(masked ? null : (version ?? ""), async () =>
    version ? readText(fileTarget(file) + query({ version, reveal })) : { text: "" },
  );
  const key = `${tenant.value || "default"}/${draftId}`;
  const draft = useStore(drafts)[key];
  const setDraft = (draft?: Draft) => drafts.set({ ...drafts.value, [key]: draft });
  const shown = draft ?? stored.data;

  function edit(typed: string) {
    // A text area reports every line break as LF.
    const text = (stored.data ?? draft)?.text.includes("\r\n") ? typed.replaceAll("\n", "\r\n") : typed;
    setDraft(text === stored.data?.text ? undefined : { text, version: shown?.version });
  }

  if (masked) {
    return (
      <Card>
        <Empty icon={Lock} title="This file is secret">
          {writable && <button onClick={() => setReveal(true)}>{t("Reveal")}</button>}
        </Empty>
      </Card>
    );
  }
  return (
    <Card
      title={t(draft ? "Unpublished draft" : "Content")}
      actions={
        <>
          {draft && <button onClick={() => setDraft()}>{t("Discard draft")}</button>}
          {!draft && version && (
            <Delete subject={fileTitle(file)} target={fileTarget(file) + query({ by })} version={version}>
              <p>{t("The history is kept, so you can roll this back.")}</p>
            </Delete>
          )}
          <Opener
            label="Review and publish"
            needs="write"
            look="primary"
            disabled={!(draft ?? file.conflict) || !file.namespace || !file.name}
          >
            {shown && <Publish file={file} draft={shown} done={() => setDraft()} />}
          </Opener>
        </>
      }
    >
      <Loaded from={{ ...stored, data: shown }}>
        {({ text }) => <Editor text={text} onInput={writable ? edit : undefined} />}
      </Loaded>
    </Card>
  );
}

function Publish({ file, draft, done }: FileProps & { draft: Draft; done: () => void }) {
  const target = fileTarget(file);
  const headers = { "Content-Type": "application/octet-stream" };
  const comparison = useResource(target, () =>
    json<Comparison>("POST", `${target}/diff`, { body: draft.text, headers }),
  );
  const replaced = comparison.data?.from;

  async function publish(values: Values) {
    // Only the version in the diff may be replaced.
    await request("PUT", target + query(values), { body: draft.text, headers: { ...headers, ...ifCurrent(replaced) } });
    done();
    setParams({ create: null, namespace: file.namespace, name: file.name, tab: "history" });
  }

  return (
    <Dialog label="Publish" subject={fileTitle(file)} disabled={!comparison.data} run={publish}>
      {replaced && replaced !== draft.version && (
        <Notice>
          {t("Your draft is not based on the current version, {0}. Check what it would overwrite.", replaced)}
        </Notice>
      )}
      <Changes of={comparison} />
      {comparison.data && (
        <>
          <Reason label="Message" name="message" />
          {replaced ? (
            <Audience allowAll />
          ) : (
            <label class="row">
              <input type="checkbox" name="secret" value="true" />
              {t("Secret: encrypt at rest and mask")}
            </label>
          )}
        </>
      )}
    </Dialog>
  );
}
