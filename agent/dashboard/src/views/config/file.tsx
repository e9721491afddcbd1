// The page of one shared file, and of a new one.
import { useState } from "preact/hooks";
import { json, tenant } from "../../api";
import { visible } from "../../format";
import { t } from "../../i18n";
import { useResource } from "../../resource";
import { link, route } from "../../router";
import { Badge, Tabs, Tags } from "../../ui/basics";
import { Field } from "../../ui/inputs";
import { Loaded, Notice } from "../../ui/states";
import { FileEditor } from "./editor";
import { History } from "./history";
import { fileTarget, fileTitle, type FileProps, type SharedFile, type Version } from "./model";
import { GrayRelease, Listeners } from "./release";

export function FileView(id: SharedFile) {
  const { tab = "content" } = route.value.params;
  const release = useResource(fileTarget(id), () => loadFile(id), 2000);
  return (
    <>
      <div class="row">
        <Breadcrumb title={fileTitle(id)} />
        {release.data && <FileBadges file={release.data} />}
      </div>
      <Loaded from={release}>
        {(file) => (
          <>
            {file.conflict && (
              <Notice>
                {t(
                  "This file was edited on two nodes at once. Both versions are in the history; publish the one to keep.",
                )}
              </Notice>
            )}
            {file.gray && <GrayRelease key={file.gray.version} file={file} gray={file.gray} />}
            <Tabs param="tab" current={tab} tabs={{ content: "Content", history: "History", listeners: "Listeners" }} />
            {tab === "content" && <FileEditor file={file} draftId={fileTitle(file)} />}
            {tab === "history" && <History file={file} versions={file.versions} />}
            {tab === "listeners" && <Listeners file={file} />}
          </>
        )}
      </Loaded>
    </>
  );
}

async function loadFile(id: SharedFile) {
  const { versions } = await json<{ versions: Version[] }>("GET", `${fileTarget(id)}/history`);
  // A deleted file has a history, but no release.
  const exists = versions.find(({ state }) => state !== "aborted")?.deleted === false;
  return { ...(exists ? await json<SharedFile>("GET", `${fileTarget(id)}/release`) : id), versions };
}

export function NewFile() {
  const [namespace, setNamespace] = useState("");
  const [name, setName] = useState("");
  return (
    <>
      <Breadcrumb title={t("New file")} />
      <div class="fields">
        <Field label="Namespace">
          <input placeholder="web" onInput={(event) => setNamespace(event.currentTarget.value)} />
        </Field>
        <Field label="File name">
          <input placeholder="app.yaml" onInput={(event) => setName(event.currentTarget.value)} />
        </Field>
      </div>
      <FileEditor file={{ namespace, name }} draftId="new" />
    </>
  );
}

export const FileBadges = ({ file: { current, gray, conflict } }: FileProps) => (
  <span class="row">
    {current && <Tags items={[current.version]} />}
    {current?.secret && <Badge state="secret" />}
    {!current && !gray && <Badge state="deleted" />}
    {gray && (
      <>
        → <Tags items={[gray.version]} />
        <Badge state="gray" />
      </>
    )}
    {conflict && <Badge state="conflict" />}
  </span>
);

const Breadcrumb = ({ title }: { title: string }) => (
  <h2 class="breadcrumb">
    <a href={link("config")}>
      {t("All files")}
      {tenant.value && ` (${tenant.value})`}
    </a>{" "}
    › {visible(title)}
  </h2>
);
