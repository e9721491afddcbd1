// The list of shared files.
import { FileCog } from "lucide";
import { query } from "../../api";
import { bytes, visible } from "../../format";
import { t } from "../../i18n";
import { useApi } from "../../resource";
import { link, route } from "../../router";
import { Card, Time } from "../../ui/basics";
import { useRole } from "../../cluster";
import { Search } from "../../ui/inputs";
import { Empty, Loaded } from "../../ui/states";
import { Pager, Table } from "../../ui/table";
import { TenantPicker } from "../../ui/tenant";
import { FileBadges, FileView, NewFile } from "./file";
import { fileTitle, type SharedFile } from "./model";

export function Configuration() {
  const { namespace, name, create } = route.value.params;
  if (create) return <NewFile />;
  return namespace && name ? <FileView key={`${namespace}/${name}`} namespace={namespace} name={name} /> : <Files />;
}

function Files() {
  const { namespace, after } = route.value.params;
  const page = useApi<{ files: SharedFile[]; next: string | null }>(`config${query({ namespace, after, limit: 100 })}`);
  const writable = useRole("write");
  return (
    <>
      <div class="row toolbar">
        <Search param="namespace" label="Namespace" />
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
            files.length || namespace ? (
              <Table
                rows={files}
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
