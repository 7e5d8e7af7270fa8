// Draws the plots of `plots.html`. The server says what they are: titles, units and lines.
"use strict";

(() => {
  const PERIOD_MS = 10000;
  const BYTES = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const STEPS = {
    bytes: Array.from({ length: 50 }, (_, power) => 2 ** power),
    "": [1, 2, 5].flatMap((step) => [0, 1, 2, 3, 4, 5].map((power) => step * 10 ** power)).sort((one, other) => one - other),
  };
  const root = document.getElementById("plots");
  const grid = root.querySelector(".plots-grid");
  const notes = root.querySelector(".plots-notes");
  const drawn = new Map();

  const make = (name, text = "", className = "") => {
    const element = document.createElement(name);
    element.textContent = text;
    element.className = className;
    return element;
  };
  const short = (value) =>
    value.toLocaleString("en", { maximumSignificantDigits: 3, notation: Math.abs(value) < 10000 ? "standard" : "compact" });

  function words(value, unit) {
    if (value === null || value === undefined) return "–";
    if (unit === "bytes") {
      const power = value < 1 ? 0 : Math.min(BYTES.length - 1, Math.floor(Math.log2(value) / 10));
      return `${short(value / 1024 ** power)} ${BYTES[power]}`;
    }
    if (unit === "ms") return Math.abs(value) >= 1000 ? `${short(value / 1000)} s` : `${short(value)} ms`;
    if (unit === "%") return `${short(value)} %`;
    return short(value) + unit;
  }

  // The places of values between two unknown ones, to which no line leads.
  const lone = (values) => values.flatMap((value, at) => (value !== null && (values[at - 1] ?? values[at + 1] ?? null) === null ? [at] : []));

  const isLocal = () => localStorage.getItem("zone") === "local";
  function clock(seconds, withSeconds) {
    const time = new Date(seconds * 1000);
    if (!isLocal()) return time.toISOString().slice(11, withSeconds ? 19 : 16);
    return time.toLocaleTimeString("sv-SE", { hour: "2-digit", minute: "2-digit", second: withSeconds ? "2-digit" : undefined });
  }

  class Plot {
    constructor(spec, times) {
      this.take(spec, times);
      this.figure = make("figure", "", "plot");
      const title = make("figcaption", spec.title);
      if (spec.hint) title.append(" ", make("span", spec.hint));
      this.area = make("div", "", "plot-area");
      this.area.setAttribute("aria-hidden", "true"); // the table says it
      const table = make("table");
      const head = table.createTHead().insertRow();
      this.heads = ["Series", "Current", "Min", "Max"].map((text) => {
        const cell = make("th", text);
        cell.scope = "col";
        head.append(cell);
        return cell;
      });
      const body = table.createTBody();
      this.rows = spec.lines.map((line, number) => {
        const row = body.insertRow();
        const name = make("th");
        name.scope = "row";
        const key = make("span", "", `key key-${line.colour}${line.dashed ? " dashed" : ""}`);
        name.append(key, line.name);
        row.append(name);
        return { key, cells: [0, 1, 2].map(() => row.insertCell()), number };
      });
      this.figure.append(title, this.area, table);
      grid.append(this.figure);
      this.plot = new uPlot(this.options(), this.data, this.area);
      new ResizeObserver(() => this.plot.setSize(this.size())).observe(this.area);
    }

    size() {
      return { width: this.area.clientWidth, height: this.area.clientHeight };
    }

    options() {
      const { unit } = this.spec;
      const colour = () => getComputedStyle(this.area).color;
      const font = "12px system-ui, sans-serif";
      const axis = { stroke: colour, font, ticks: { show: false }, grid: { stroke: () => getComputedStyle(this.figure).borderTopColor, width: 1 } };
      return {
        ...this.size(),
        padding: [10, 8, 0, 0],
        legend: { show: false },
        cursor: { y: false, points: { size: 6 }, drag: { x: false, y: false }, sync: { key: "plots" } },
        scales: {
          x: { time: true, range: () => this.spec.range },
          y: { range: (_, least, greatest) => uPlot.rangeNum(Math.min(0, least ?? 0), greatest > 0 ? greatest : this.spec.top, 0.1, true) },
        },
        axes: [
          { ...axis, size: 24, gap: 4, values: (_, at) => at.map((seconds) => clock(seconds)), grid: { show: false }, space: 60 },
          { ...axis, gap: 4, space: 32, size: (_, texts) => Math.max(40, ...(texts ?? []).map((text) => text.length * 7 + 8)),
            values: (_, at) => at.map((value) => words(value, unit)), incrs: STEPS[unit] },
        ],
        series: [
          {},
          ...this.rows.map(({ key, number }) => {
            const stroke = () => getComputedStyle(key).color;
            const dash = this.spec.lines[number].dashed ? [5, 4] : undefined;
            const points = { show: false, filter: (_, series) => lone(this.data[series]), size: 4, stroke, fill: stroke };
            return { stroke, dash, points, width: 1.5 };
          }),
        ],
        hooks: { setCursor: [() => this.updateLegend()] },
      };
    }

    take(spec, times) {
      this.spec = { ...spec, range: [times[0], times.at(-1)] };
      this.data = [times, ...spec.lines.map((line) => line.values)];
    }

    update(spec, times) {
      this.take(spec, times);
      this.plot.setData(this.data);
      this.updateLegend();
    }

    // The newest values, or those under the pointer.
    updateLegend() {
      const { lines, unit } = this.spec;
      const at = this.plot?.cursor.idx;
      const isPointed = at !== null && at !== undefined;
      this.heads[1].textContent = isPointed ? clock(this.data[0][at], true) : "Current";
      this.rows.forEach(({ cells, number }) => {
        const line = lines[number];
        const texts = [isPointed ? line.values[at] : line.now, line.least, line.greatest].map((value) => words(value, unit));
        cells.forEach((cell, place) => {
          if (cell.textContent !== texts[place]) cell.textContent = texts[place];
        });
      });
    }
  }

  function note(texts) {
    if (notes.textContent !== texts.join("")) notes.replaceChildren(...texts.map((text) => make("p", text, "notice remark")));
  }

  async function refresh() {
    if (document.hidden) return;
    const spec = await ask().catch(() => ({ plots: [], notes: ["Could not load metrics. Retrying in 10 seconds."] }));
    for (const one of spec.plots) {
      if (!drawn.has(one.title)) drawn.set(one.title, new Plot(one, spec.times));
      drawn.get(one.title).update(one, spec.times);
    }
    note(spec.notes);
  }

  // The answer to a wrong request has notes, too.
  async function ask() {
    const answer = await fetch(`figures?of=${encodeURIComponent(root.dataset.of)}`, { signal: AbortSignal.timeout(PERIOD_MS) });
    return answer.json();
  }

  const redraw = () => drawn.forEach(({ plot }) => plot.redraw(false, true));
  refresh();
  setInterval(refresh, PERIOD_MS);
  document.addEventListener("visibilitychange", refresh);
  document.getElementById("zone")?.addEventListener("click", () => setTimeout(redraw));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
})();
