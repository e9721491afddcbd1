// How clients reach the app on this node: its certificates and its ports.
import { localTime, relativeTime, visible } from "../../format";
import { t } from "../../i18n";
import { SLOW_POLL_MS, useApi } from "../../resource";
import { Figure } from "../../ui/basics";
import { Reading } from "../../ui/reading";

/** The certificates beyond this number are only counted. */
const LISTED_MAX = 3;

interface Certificate {
  name: string;
  /** Null while there is no certificate. */
  expires: string | null;
  error: string | null;
}

interface Address {
  port: number;
  owner: string;
  on_every_node: boolean;
  silent_on?: string[];
}

const expiry = ({ expires }: Certificate) => (expires ? Date.parse(expires) : 0);
const isValid = (certificate: Certificate) => expiry(certificate) > Date.now();

export const Certificates = ({ node }: { node: string }) => (
  <Reading label="Certificates" from={useApi<{ items: Certificate[] }>("certificates", SLOW_POLL_MS)}>
    {({ items }) =>
      items.length ? (
        <Expiries certificates={items} />
      ) : (
        <>
          {t("None")}
          <small>{t("The agent serves no HTTPS on {0}", node)}</small>
        </>
      )
    }
  </Reading>
);

function Expiries({ certificates }: { certificates: Certificate[] }) {
  const valid = certificates.filter(isValid).length;
  const urgentFirst = certificates.toSorted((a, b) => Number(!a.error) - Number(!b.error) || expiry(a) - expiry(b));
  return (
    <>
      <Figure bad={valid < certificates.length} warn={certificates.some(({ error }) => error)}>
        {valid < certificates.length ? t("{0} of {1} valid", valid, certificates.length) : t("{0} valid", valid)}
      </Figure>
      {urgentFirst.slice(0, LISTED_MAX).map((certificate) => (
        <small key={certificate.name} title={certificate.expires ? localTime(certificate.expires) : undefined}>
          {describe(certificate)}
          {certificate.error && ` · ${t("the last order failed")}`}
        </small>
      ))}
      {certificates.length > LISTED_MAX && <small>{t("and {0} more", certificates.length - LISTED_MAX)}</small>}
    </>
  );
}

function describe(certificate: Certificate) {
  const name = visible(certificate.name);
  if (!certificate.expires) return t("{0} has no certificate yet", name);
  return t(isValid(certificate) ? "{0} expires {1}" : "{0} expired {1}", name, relativeTime(certificate.expires));
}

export function Addresses({ node }: { node: string }) {
  const addresses = useApi<{ items: Address[] }>("addresses", SLOW_POLL_MS);
  if (!addresses.error && !addresses.data?.items.length) return null;
  return (
    <Reading label="Ports" from={addresses}>
      {({ items }) =>
        items.map(({ port, owner, on_every_node: isEverywhere, silent_on: silent }) => (
          <span key={port} title={visible(owner)}>
            <strong>
              <Figure warn={!isEverywhere}>{port}</Figure>
            </strong>
            {silent ? (
              <small>{t("not responding on {0}", silent.join(", "))}</small>
            ) : (
              <small>{isEverywhere ? t("on every node") : t("only while {0} is the writer", node)}</small>
            )}
          </span>
        ))
      }
    </Reading>
  );
}
