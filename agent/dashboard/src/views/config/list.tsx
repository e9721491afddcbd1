// The list of shared files.
import { FileCog } from "lucide";
import { json, query } from "../../api";
import { bytes, visible } from "../../format";
import { t } from "../../i18n";
import { useResource } from "../../resource";
import { link, route } from "../../router";
import { Card, Time } from "../../ui/basics";
import { useRole } from "../../cluster";
import { matches, Search } from "../../ui/inputs";
import { Empty, Loaded } from "../../ui/states";
import { Pager, Table } from "../../ui/table";
import { TenantPicker } from "../../ui/tenant";
import { FileBadges, FileView, NewFile } from "./file";
import { fileTitle, type SharedFile } from "./model";

interface Page {
  files: SharedFile[];
  next: string | null;
}

export function Configuration() {
  const { namespace, name, create } = route.value.params;
  if (create) return <NewFile />;
  return namespace && name ? <FileView key={`${namespace}/${name}`} namespace={namespace} name={name} /> : <Files />;
}

/** The API cannot search by name, so a search reads every page. */
async function loadAll(after?: string): Promise<Page> {
  const { files, next } = await json<Page>("GET", `config${query({ after, deleted: true })}`);
  return { files: next ? [...files, ...(await loadAll(next)).files] : files, next: null };
}

function Files() {
  const { q, after } = route.value.params;
  const target = `config${query({ after, limit: 100, deleted: true })}`;
  const page = useResource(q ? "all" : target, () => (q ? loadAll() : json<Page>("GET", target)), 3000);
  const writable = useRole("write");
  return (
    <>
      <div class="row toolbar">
        <Search param="q" label="Filter by namespace or name" />
        <TenantPicker />
        {writable && (
          <button class="primary" onClick={() => location.assign(link("config", { create: true }))}>
            {t("New file")}
          </button>
        )}
      </div>
      <Card>
        <Loaded from={page}>
          {({ files }) =>
            files.length || q ? (
              <Table
                rows={files.filter((file) => matches(fileTitle(file)))}
                id={fileTitle}
                empty="Nothing matches"
                columns={[
                  [
                    "File",
                    (file) => (
                      <a href={link("config", { namespace: file.namespace, name: file.name })}>
                        {visible(fileTitle(file))}
                      </a>
                    ),
                  ],
                  ["Version", (file) => <FileBadges file={file} />],
                  ["Size", ({ current }) => current && bytes(current.size)],
                  ["Message", ({ current }) => current?.message],
                  ["Author", ({ current }) => current?.author],
                  ["Time", ({ current }) => <Time at={current?.time} />],
                ]}
              />
            ) : (
              <Empty icon={FileCog} title="No shared files">
                {t("Publish a file once, and every node gets it, with history and rollback.")}
              </Empty>
            )
          }
        </Loaded>
        <Pager next={page.data?.next} />
      </Card>
    </>
  );
}
