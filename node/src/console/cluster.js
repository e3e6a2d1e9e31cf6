/** The Cluster view: health, replication progress, findings and charts. The node computes the verdict; this module only renders it. */
import { html, useRef, useState } from './preact.js';
import { Command, ask, clock, count, curl, nameCluster, page, path, quoted, size, span, useTicking, visible } from './kit.js';

/** @typedef {{ id: string, slot: number, leader: boolean, client_address: string, lag: number | null, health: string, version: string | null, disk_low: boolean }} Member */
/** @typedef {{ id: string, heard_ms_ago: number | null, behind_ms: number | null, free_bytes: number | null }} Standing */
/** @typedef {{ code: string, tone: string, sentence: string, steps: { text: string, run: string }[] }} Finding */
/** @typedef {{ destination: string, interval_ms: number, encrypted: boolean, newest?: { revision: number, bytes: number }, age_ms: number, notes?: string[] }} BackupStatus */
/** @typedef {{ name?: string, phase: string, slot: number, leader: string | null, store: { revision: number }, keys: number, members: Member[], standing: Standing[], feature_level: number, diagnostics: { store_bytes?: number, faults: { id: string, fault: string }[] }, topology?: { members: { id: string, host?: string, zone?: string }[] }, verdict: { tone: string, title: string, text: string }, findings: Finding[], backups?: BackupStatus }} Seen */
/** @typedef {{ now_ms: number, at_ms: number[], events: { at_ms: number, text: string }[] } & Record<string, any[]>} Samples */

const TONES = /** @type {Record<string, string>} */ ({ good: '', warning: 'warn', bad: 'bad' });
/** The number of one-second samples to keep, which matches the nodes' retention. */
const SAMPLES = 900;
const SERIES = ['at_ms', 'revision', 'puts', 'gets', 'put_ms', 'slow_put_ms', 'slow_sync_ms'];

/** Maps an age in seconds to a position in percent on a logarithmic time axis that ends at the present. @param {number} seconds */
const along = seconds => Math.max(0, 100 * (1 - Math.log10(1 + seconds) / Math.log10(3601)));

/** Draws each member's replication progress as a bar. A vertical line, the rope, marks the progress of a majority. @param {{ seen: Seen, isOld: boolean }} props */
function Raft({ seen, isOld }) {
  const nodes = seen.members.map(member => {
    const standing = seen.standing.find(one => one.id === member.id);
    const heard = standing?.heard_ms_ago ?? null;
    const isHealing = seen.findings.some(one => one.sentence.startsWith(`Slot ${member.slot} has lost data`));
    const fault = isHealing ? 'healing' : seen.diagnostics?.faults.find(one => one.id === member.id)?.fault;
    const isSilent = (member.health === 'unreachable' && !fault) || (!seen.leader && (heard ?? 0) > 3_000);
    const isLagKnown = typeof standing?.behind_ms === 'number';
    const location = seen.topology?.members.find(one => one.id === member.id);
    const where = [member.client_address, member.version && `version ${member.version}`, location?.host && `host ${location.host}`, location?.zone && `zone ${location.zone}`].filter(Boolean).join(', ');
    return { ...member, where, isSilent, isLagKnown, fault, heard, behind: (standing?.behind_ms ?? (isSilent ? heard : null)) ?? 0, free: standing?.free_bytes ?? null };
  });
  const reached = nodes.map(node => node.behind / 1000).sort((a, b) => a - b)[Math.floor(nodes.length / 2)];
  const rope = along(reached);
  return html`<table class=${'raft' + (isOld ? ' stale' : '')}>
    <thead><tr><th><span class="vh">Node</span></th><th>Each bar shows how up to date a node is. Writes left of the rope are on a majority of the nodes.</th><th class="num">Behind</th><th class="num hide-s">Free disk</th></tr></thead>
    <tbody>${nodes.map((node, index) => html`<tr class=${[index === 0 && 'first', index === nodes.length - 1 && 'last', node.behind / 1000 > reached && 'off'].filter(Boolean).join(' ')}>
      <th scope="row"><b>Slot ${node.slot}</b> ${node.leader ? html`<span class="tag">leader</span>` : node.isSilent ? html`<span class="tag bad">unreachable</span>` : null} ${node.fault && html`<span class=${node.health === 'healthy' ? 'tag warn' : 'tag bad'}>${node.fault.replace('_', ' ')}</span>`}<div class="soft small">${visible(node.where)}</div></th>
      <td><div class="lane" aria-hidden="true"><div class=${'log' + (node.isSilent ? ' silent' : '')} style=${{ width: Math.max(along(node.behind / 1000), 6) + '%' }}></div><div class="rope" style=${{ left: `calc(${rope}% - 30px)` }}></div></div></td>
      <td class="num">${!node.isLagKnown ? 'unknown' : node.behind < 1_500 ? 'no lag' : span(node.behind)}${node.lag && node.behind >= 1_500 ? html`<div class="soft small">${count(node.lag)} log entries</div>` : null}</td>
      <td class="num wide">${node.free === null ? 'unknown' : node.disk_low ? html`<span class="tag warn">${size(node.free)}</span>` : size(node.free)}${node.isSilent && node.free !== null ? ' (last seen)' : ''}</td></tr>`)}
      <tr><td></td><td><div class="scale" aria-hidden="true">${[[600, '10 min'], [60, '1 min'], [10, '10 s'], [1, '1 s']].map(([seconds, text]) => html`<span style=${{ left: along(Number(seconds)) + '%' }}>${text}</span>`)}<span style=${{ left: '100%' }}>now</span></div></td></tr>
    </tbody></table>`;
}

/** @typedef {{ name: string, paint: string, values: (number | null)[] }} Line */

/** @param {{ title: string, unit: string, digits: number, lines: Line[], times: number[], at: number | null, onAt: (at: number | null) => void }} props */
function Chart({ title, unit, digits, lines, times, at, onAt }) {
  const plot = useRef(null);
  const last = times.length - 1, range = Math.max(last, 60), ago = span(range * 1_000);
  const most = Math.max(...lines.flatMap(line => line.values.map(value => value ?? 0)), 0) * 1.12 || 1;
  const label = (/** @type {number | null | undefined} */ value) => value == null ? '–' : value.toLocaleString('en', { minimumFractionDigits: digits, maximumFractionDigits: digits }) + unit;
  const draw = (/** @type {(number | null)[]} */ values) => values.map((value, x) => value == null ? '' : `${x && values[x - 1] != null ? 'L' : 'M'}${range - last + x} ${(100 - value / most * 100).toFixed(1)}${values[x - 1] == null ? 'h0' : ''}`).join('');
  const move = (/** @type {number} */ to) => onAt(Math.max(0, Math.min(last, to)));
  const pointed = (/** @type {PointerEvent} */ event) => move(Math.round(event.offsetX / /** @type {any} */ (plot.current).clientWidth * range) - (range - last));
  const typed = (/** @type {KeyboardEvent} */ event) => {
    const step = /** @type {Record<string, number>} */ ({ ArrowLeft: -1, ArrowRight: 1 })[event.key];
    if (step) { move((at ?? last) + step * (event.shiftKey ? 30 : 1)); event.preventDefault(); }
  };
  return html`<figure class="chart"><h3>${title}</h3>
    <div class="now">${lines.map(line => html`<span><i style=${{ background: line.paint }}></i><b>${label(line.values[at ?? last])}</b> ${line.name}</span>`)}</div>
    <div class="plot" ref=${plot} tabindex="0" role="img" onPointerMove=${pointed} onPointerLeave=${() => onAt(null)} onBlur=${() => onAt(null)} onKeyDown=${typed}
      aria-label=${`${title}, the last ${ago}. ${lines.map(line => `${line.name}: ${label(line.values[at ?? last])}`).join(', ')}. Use the arrow keys to read older values.`}>
      <span class="top-mark">${label(most)}</span>
      <svg viewBox=${`0 0 ${range} 100`} preserveAspectRatio="none">${lines.map(line => html`<path stroke=${line.paint} d=${draw(line.values)} />`)}</svg>
      ${at !== null && html`<div class="hair" style=${{ left: (range - last + at) / range * 100 + '%' }}></div>`}
    </div>
    <div class="when" aria-hidden="true"><span>${at === null ? `${ago} ago` : clock(times[at])}</span><span>now</span></div></figure>`;
}

/** @param {{ samples: Samples }} props */
function Charts({ samples }) {
  const [at, setAt] = useState(/** @type {number | null} */ (null));
  const line = (/** @type {string} */ name, /** @type {string} */ series, /** @type {string} */ paint) => ({ name, values: samples[series], paint: `var(--${paint})` });
  const shared = { times: samples.at_ms, at, onAt: setAt };
  return html`<div class="charts">
    <${Chart} ...${shared} title="Requests per second at this node" unit="" digits=${0} lines=${[line('writes', 'puts', 'oak'), line('reads', 'gets', 'deep')]} />
    <${Chart} ...${shared} title="Write latency" unit=" ms" digits=${1} lines=${[line('median', 'put_ms', 'deep'), line('p99', 'slow_put_ms', 'oak')]} />
    <${Chart} ...${shared} title="Log sync latency" unit=" ms" digits=${1} lines=${[line('p99', 'slow_sync_ms', 'deep')]} /></div>`;
}

/** @param {{ finding: Finding }} props */
const ToDo = ({ finding }) => html`<section class=${'todo ' + (TONES[finding.tone] || 'calm')} aria-label="What to do"><h2>${visible(finding.sentence.split(/(?<=\.) /)[0])}</h2>
  <p>${visible(finding.sentence.split(/(?<=\.) /).slice(1).join(' '))}</p>
  ${finding.steps.length > 0 && html`<ol>${finding.steps.map((step, index) => html`<li><b>${index + 1}</b><div>${visible(step.text)}<${Command} run=${step.run} /></div></li>`)}</ol>`}</section>`;

/** Shows the newest scheduled backup and the destination. A failure is shown as a finding. @param {{ backups: BackupStatus }} props */
const Backups = ({ backups: { newest, age_ms, destination, interval_ms, encrypted, notes = [] } }) => html`<section class="section" aria-label="Backups"><div class="row"><h2>Backups</h2></div>
  <dl class="facts backups">${[
    ['Newest', newest ? `${span(age_ms)} old, ${size(newest.bytes)}, revision ${count(newest.revision)}` : 'none known'],
    ['Schedule', `every ${span(interval_ms)}, ${encrypted ? 'encrypted' : 'not encrypted'}`],
    ['Destination', destination],
  ].map(([name, value]) => html`<div><dt>${name}</dt><dd>${visible(value)}</dd></div>`)}</dl>
  ${notes.map(note => html`<p class="soft small">Note: ${visible(note)}.</p>`)}</section>`;

/** Shows how to write a first key, under a name that the user may write. */
function FirstSteps() {
  const key = page.rights.example('write', 'hello');
  if (!key) return null;

  const request = { target: `v1/kv/${path(key)}`, method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: '{"value":"world"}' };
  return html`<section class="todo calm" aria-label="First steps"><h2>Write the first key</h2><p>Run one of these commands on any machine that can reach a node, or use the Keys view.</p>
    <${Command} run=${curl(request)} /><${Command} run=${`balsa put ${quoted(key)} world`} /></section>`;
}

export function Cluster() {
  const [seen, setSeen] = useState(/** @type {{ cluster: Seen, at: number } | null} */ (null));
  const [samples, setSamples] = useState(/** @type {Samples | null} */ (null));
  const newest = useRef(0), [why, setWhy] = useState('');
  useTicking(async () => {
    const cluster = await ask('v1/cluster');
    if (cluster.status !== 200) return setWhy(cluster.problem?.detail ?? `The node responded with status ${cluster.status}.`);
    setWhy('');
    const told = JSON.parse(cluster.text);
    nameCluster(told);
    setSeen({ cluster: told, at: Date.now() });
    const more = await ask(`v1/samples${newest.current ? `?after=${newest.current}` : ''}`, { quiet: true });
    if (more.status !== 200) return;
    const news = JSON.parse(more.text);
    newest.current = news.at_ms.at(-1) ?? newest.current;
    setSamples(/** @param {any} had */ had => ({ ...news, ...Object.fromEntries(SERIES.map(name => [name, [...(had?.[name] ?? []), ...news[name]].slice(-SAMPLES)])) }));
  }, 1_000, []);
  if (why) return html`<h1>The cluster status is unavailable.</h1><p class="soft">${visible(why)}</p>`;
  if (!seen) return html`<h1 class="vh">Cluster</h1>`;
  const { cluster } = seen, { verdict } = cluster, isLost = page.lostAt > 0, storeBytes = cluster.diagnostics?.store_bytes;
  const isNew = cluster.store.revision === 0 && verdict.tone === 'good';
  const title = isLost ? `${verdict.tone === 'good' ? 'The cluster was healthy' : 'Last known state'} at ${clock(seen.at)}.` : isNew ? 'Your cluster is ready for its first key.' : verdict.title;
  const text = isLost ? 'This page has since lost the connection to its node. The cluster itself may still be working.' : verdict.text;
  const facts = [
    [isNew ? 'Keys' : 'Keys (approx.)', count(cluster.keys)],
    ['Revision', count(cluster.store.revision)],
    // A small store has no files yet: its keys are in the Raft log and the memtable until the first flush.
    ...(storeBytes ? [['Store files', size(storeBytes)]] : []),
    ['Feature level', cluster.feature_level],
  ];
  return html`
    <div class="verdict"><div><h1 class=${isLost ? '' : TONES[verdict.tone]}>${visible(title)}</h1><p>${visible(text)}</p></div>
      <dl class="facts">${facts.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl></div>
    ${cluster.members.length > 0 && html`<${Raft} seen=${cluster} isOld=${isLost} />`}
    ${!isLost && cluster.findings.map(finding => html`<${ToDo} finding=${finding} />`)}
    ${!isLost && cluster.backups && html`<${Backups} backups=${cluster.backups} />`}
    ${isNew ? html`<${FirstSteps} />`
      : samples && samples.at_ms.length > 1 && html`<section class="section"><div class="row"><h2>Load and latency</h2><span class="soft">of slot ${cluster.slot}, which serves this page</span></div><${Charts} samples=${samples} /></section>`}
    ${samples && html`<section class="section"><div class="row"><h2>Recent events</h2></div><ul class="events">${samples.events.map(event => html`<li><time>${clock(event.at_ms)}</time><span>${visible(event.text)}</span></li>`)}</ul></section>`}`;
}
