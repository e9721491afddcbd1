// A time-series chart. The cursors of all charts move together.
import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { localTime } from "../format";
import { t } from "../i18n";
import { theme } from "../store";

export type Points = (number | null)[];

interface Props {
  /** Unix seconds. */
  times: number[];
  lines: { label: string; points: Points; color: string }[];
  format: (value?: number | null) => string;
  height: number;
}

export const latest = (points?: ArrayLike<number | null | undefined>) =>
  Array.from(points ?? [])
    .slice(-2)
    .findLast((point) => point != null);

export function Chart({ times, lines, format, height }: Props) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const data: uPlot.AlignedData = [times, ...lines.map((line) => line.points)];

  useLayoutEffect(() => {
    const element = container.current;
    if (!element) return undefined;
    const color = (name: string) => getComputedStyle(element).getPropertyValue(`--${name}`).trim();
    const axis = { stroke: color("muted"), ticks: { show: false }, font: "11px Inter, sans-serif" };
    const size = () => ({ width: element.clientWidth, height });
    const chart = new uPlot(
      {
        ...size(),
        cursor: { y: false, sync: { key: "time" }, drag: { x: false } },
        scales: { y: { range: (_chart, _min, max) => [0, max * 1.15 || 1] } },
        axes: [
          {
            ...axis,
            size: 28,
            space: 80,
            grid: { show: false },
            values: (_chart, ticks, _axis, _space, step) =>
              ticks.map((tick) => localTime(tick * 1000).slice(11, step < 60 ? 19 : 16)),
          },
          {
            ...axis,
            size: 58,
            grid: { stroke: color("line"), width: 1 },
            values: (_chart, ticks) => ticks.map(format),
          },
        ],
        series: [
          {
            label: t("Time"),
            value: (chart, time) => localTime((time || (latest(chart.data[0]) ?? 0)) * 1000).slice(11),
          },
          ...lines.map((line): uPlot.Series => ({
            label: line.label,
            stroke: color(line.color),
            fill: `${color(line.color)}14`,
            width: 1.75,
            points: { size: 4, fill: color(line.color) },
            value: (chart, value, series, index) => format(index === null ? latest(chart.data[series]) : value),
          })),
        ],
      },
      data,
      element,
    );
    plot.current = chart;
    const observer = new ResizeObserver(() => requestAnimationFrame(() => chart.setSize(size())));
    observer.observe(element);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [theme.value, t("Time"), lines.map((line) => line.label).join()]);
  useLayoutEffect(() => plot.current?.setData(data), [JSON.stringify(data)]);

  return <div class="chart" ref={container} />;
}
