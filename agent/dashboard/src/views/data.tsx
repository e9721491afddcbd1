// Browses and edits the replicated documents.
import { Braces } from "lucide";
import { useState } from "preact/hooks";
import { ApiError, ifCurrent, path, query, readText, request } from "../api";
import { indentJson, visible } from "../format";
import { t } from "../i18n";
import { useApi, useResource } from "../resource";
import { linkHere, route, setParams } from "../router";
import { Card } from "../ui/basics";
import { Editor } from "../ui/code";
import { Delete } from "../ui/delete";
import { Dialog, Opener, type Values } from "../ui/dialog";
import { Field, Search } from "../ui/inputs";
import { Empty, Loaded } from "../ui/states";
import { Pager } from "../ui/table";
import { TenantPicker } from "../ui/tenant";

interface Document {
  collection?: string;
  name?: string;
  text: string;
  version?: string;
}

/** Other clients can create a key of only spaces, which needs quotes to be seen. */
const keyTitle = (key: string) => (key.trim() ? key : JSON.stringify(key));

export function Data() {
  const collections = useApi<{ items: { name: string }[] }>("data");
  const collection = route.value.params.collection ?? collections.data?.items[0]?.name;
  return (
    <>
      <div class="row toolbar">
        <Search param="prefix" label="Key prefix" />
        <TenantPicker />
        <Opener label="New document" needs="write" look="primary">
          <Edit collection={collection} text="{}" />
        </Opener>
      </div>
      <Loaded from={collections}>
        {({ items }) =>
          collection ? (
            <div class="browser">
              <Card title={t("Collections")}>
                <div class="list">
                  {items.map(({ name }) => (
                    <a
                      key={name}
                      href={linkHere({ collection: name, key: null, after: null })}
                      aria-current={name === collection}
                    >
                      {name}
                    </a>
                  ))}
                </div>
              </Card>
              <Collection collection={collection} />
            </div>
          ) : (
            <Card>
              <Empty icon={Braces} title="No documents">
                {t("A JSON document written on any node is replicated to all of them.")}
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </>
  );
}

function Collection({ collection }: { collection: string }) {
  const { prefix, after, key: selected } = route.value.params;
  const page = useApi<{ items: { key: string }[]; next: string | null }>(
    path`data/${collection}` + query({ prefix, after, limit: 50 }),
    10_000,
  );
  return (
    <>
      <Card title={t("Keys")}>
        <Loaded from={page}>
          {({ items }) =>
            items.length ? (
              <div class="list">
                {items.map(({ key }) => (
                  <a key={key} href={linkHere({ collection, key })} aria-current={key === selected}>
                    {visible(keyTitle(key))}
                  </a>
                ))}
              </div>
            ) : (
              <Empty title="No documents" />
            )
          }
        </Loaded>
        <Pager next={page.data?.next} />
      </Card>
      {selected ? (
        <Viewer collection={collection} name={selected} />
      ) : (
        <Card>
          <Empty icon={Braces} title="Select a key" />
        </Card>
      )}
    </>
  );
}

function Viewer({ collection, name }: { collection: string; name: string }) {
  const target = path`data/${collection}/${name}`;
  const document = useResource(
    target,
    () => readText(target).then(({ text, version }) => ({ text: indentJson(text), version })),
    3000,
  );

  return (
    <Card
      title={keyTitle(name)}
      actions={
        document.data && (
          <>
            <Opener label="Edit" needs="write">
              <Edit collection={collection} name={name} {...document.data} />
            </Opener>
            <Delete
              subject={keyTitle(name)}
              target={target}
              version={document.data.version}
              onDeleted={() => setParams({ key: null })}
            >
              <p>{t("The document is deleted on every node.")}</p>
            </Delete>
          </>
        )
      }
    >
      <Loaded from={document}>{({ text }) => <Editor text={text} />}</Loaded>
    </Card>
  );
}

function Edit(initial: Document) {
  // The draft keeps the version at which editing began, so that a concurrent change is not overwritten.
  const [draft, setDraft] = useState(initial);

  async function save({ collection = draft.collection ?? "", key = draft.name ?? "" }: Values) {
    if (!draft.name && !key.trim()) throw new ApiError(0, t("A key cannot consist of spaces only."));
    await request("PUT", path`data/${collection}/${key}`, { body: draft.text, headers: ifCurrent(draft.version) });
    setParams({ collection, key });
  }

  return (
    <Dialog label="Save" subject={draft.name ?? t("New document")} run={save}>
      {!draft.name && (
        <div class="fields">
          <Field label="Collection">
            <input name="collection" required defaultValue={draft.collection} />
          </Field>
          <Field label="Key">
            <input name="key" required />
          </Field>
        </div>
      )}
      <Editor text={draft.text} onInput={(text) => setDraft({ ...draft, text })} />
    </Dialog>
  );
}
