// A finding or alert, which expands to its cause, evidence and next step.
import { ChevronRight } from "lucide";
import type { Finding, Problem } from "../cluster";
import { visible } from "../format";
import { explain, term } from "../i18n";
import { Facts, Icon, Time, tone, type Parent } from "./basics";

const markCommands = (text: string) =>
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
              {term(finding.severity)} · {term(finding.kind)}
            </span>
            {finding.node && <strong>{finding.node}</strong>}
            {finding.since && <Time at={finding.since} />}
          </span>
          {visible(explain(finding.fact))}
        </span>
      </summary>
      <Facts
        items={[
          ["Cause", visible(explain(finding.cause))],
          ["Evidence", visible(finding.evidence ?? "")],
          ["Next step", finding.next && markCommands(visible(explain(finding.next)))],
        ]}
      />
    </details>
    {children}
  </div>
);

export const Problems = ({ of }: { of: Problem[] }) => (
  <>
    {of.map(({ message, next }) => (
      <p>
        {visible(explain(message))}
        <small>{markCommands(visible(explain(next)))}</small>
      </p>
    ))}
  </>
);
