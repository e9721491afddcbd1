// A finding or alert, which expands to its cause, evidence and next step.
import { ChevronRight } from "lucide";
import type { Finding } from "../cluster";
import { visible } from "../format";
import { term } from "../i18n";
import { Facts, Icon, Time, tone, type Parent } from "./basics";

export const markCommands = (text: string) =>
  text
    .split(/(`[^`]+`|(?<=^|: )basic-agent [^,;(]+)/)
    .map((part, index) => (index % 2 ? <code>{part.replaceAll("`", "")}</code> : part));

export const FindingItem = ({ finding, open, children }: Parent & { finding: Finding; open: boolean }) => (
  <div class="finding">
    <details open={open}>
      <summary>
        <Icon of={ChevronRight} />
        <span>
          <span class="row">
            <span class={`badge ${tone(finding.severity)}`}>
              {term(finding.severity)} · {term(finding.code)}
            </span>
            {finding.node && <strong>{finding.node}</strong>}
            {finding.since && <Time at={finding.since} />}
          </span>
          {visible(finding.fact)}
        </span>
      </summary>
      <Facts
        items={[
          ["Cause", visible(finding.cause)],
          ["Evidence", visible(finding.evidence ?? "")],
          ["Next step", finding.next && markCommands(visible(finding.next))],
        ]}
      />
    </details>
    {children}
  </div>
);
