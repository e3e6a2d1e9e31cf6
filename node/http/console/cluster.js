/** The Cluster view: health, replication progress, findings and charts. The node computes the verdict; this module only renders it. */
import { html, useEffect } from './preact.js';
import { namePath } from './api.js';
import { Charts, readSamples } from './charts.js';
import { clock, count, prose, quoted, size, span, visible } from './format.js';
import { useLoader } from './loader.js';
import { session } from './session.js';
import { Command, curl } from './widgets.js';

/** @typedef {{ id: string, slot: number, leader: boolean, client_address: string, lag: number | null, health: string, version: string | null, disk_low: boolean }} Member */
/** @typedef {{ id: string, heard_ms_ago: number | null, behind_ms: number | null, free_bytes: number | null }} Standing */
/** @typedef {{ code: string, tone: string, sentence: string, steps: { text: string, run: string }[] }} Finding */
/** @typedef {{ destination: string, interval_ms: number, encrypted: boolean, newest?: { revision: number, bytes: number }, age_ms: number, notes?: string[] }} BackupStatus */
/** @typedef {{ name?: string, phase: string, slot: number, leader: string | null, store: { revision: number }, keys: number, members: Member[], standing: Standing[], feature_level: number, diagnostics: { store_bytes?: number, faults: { id: string, fault: string }[] }, topology?: { members: { id: string, host?: string, zone?: string }[] }, verdict: { tone: string, title: string, text: string }, findings: Finding[], backups?: BackupStatus }} Seen */

const TONES = /** @type {Record<string, string>} */ ({ good: '', warning: 'warn', bad: 'bad' });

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
      <tr><td></td><td><div class="scale" aria-hidden="true">${[[600, '10 min'], [60, '1 min'], [10, '10 s'], [1, '1 s']].map(([seconds, text]) => html`<span style=${{ left: along(Number(seconds)) + '%' }}>${text}</span>`)}<span style=${{ left: '100%' }}>${isOld ? 'then' : 'now'}</span></div></td></tr>
    </tbody></table>`;
}

/** @param {{ finding: Finding }} props */
const ToDo = ({ finding }) => html`<section class=${'todo ' + (TONES[finding.tone] || 'calm')} aria-label="What to do"><h2>${prose(finding.sentence.split(/(?<=\.) /)[0])}</h2>
  <p>${prose(finding.sentence.split(/(?<=\.) /).slice(1).join(' '))}</p>
  ${finding.steps.length > 0 && html`<ol>${finding.steps.map((step, index) => html`<li><b>${index + 1}</b><div>${prose(step.text)}<${Command} run=${step.run} /></div></li>`)}</ol>`}</section>`;

/** Shows the newest scheduled backup and the destination. A failure is shown as a finding. @param {{ backups: BackupStatus }} props */
const Backups = ({ backups: { newest, age_ms, destination, interval_ms, encrypted, notes = [] } }) => html`<section class="section" aria-label="Backups"><div class="row"><h2>Backups</h2></div>
  <dl class="facts backups">${[
    ['Newest', newest ? `${span(age_ms)} old, ${size(newest.bytes)}, revision ${count(newest.revision)}` : 'none known'],
    ['Schedule', `every ${span(interval_ms)}, ${encrypted ? 'encrypted' : 'not encrypted'}`],
    ['Destination', destination],
  ].map(([name, value]) => html`<div><dt>${name}</dt><dd>${visible(value)}</dd></div>`)}</dl>
  ${notes.map(note => html`<p class="soft small">Note: ${prose(note)}.</p>`)}</section>`;

/** Shows how to write a first key, under a name that the user may write. */
function FirstSteps() {
  const key = session.rights.example('write', 'hello');
  if (!key) return null;

  const request = { target: `v1/kv/${namePath(key)}`, method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: '{"value":"world"}' };
  return html`<section class="todo calm" aria-label="First steps"><h2>Write the first key</h2><p>Run one of these commands on any machine that can reach a node, or use the Keys view.</p>
    <${Command} run=${curl(request)} /><${Command} run=${`balsa put ${quoted(key)} world`} /></section>`;
}

/** @param {{ onShown: () => void }} props `onShown` is called after the first picture with data. */
export function Cluster({ onShown }) {
  const { data, isOld, readAt } = useLoader(async (reader, /** @type {{ cluster: Seen, samples: import('./charts.js').Samples } | undefined} */ previous) => {
    /** @type {Seen} */
    const cluster = await reader.json('v1/cluster');
    // A port-forward may come back with another node.
    return { cluster, samples: await readSamples(reader, previous?.cluster.slot === cluster.slot ? previous.samples : undefined) };
  }, { intervalMs: 1_000 });
  useEffect(() => {
    if (data) onShown();
  }, [!data]);
  if (!data) return html`<h1 class=${isOld ? '' : 'vh'}>${isOld ? 'The cluster status is unavailable.' : 'Cluster'}</h1>`;

  const { cluster, samples } = data, { verdict } = cluster, storeBytes = cluster.diagnostics?.store_bytes;
  const isNew = cluster.store.revision === 0 && verdict.tone === 'good';
  const title = isOld ? `${verdict.tone === 'good' ? 'The cluster was healthy' : 'Last known state'} at ${clock(readAt)}.` : isNew ? 'Your cluster is ready for its first key.' : verdict.title;
  const text = isOld ? 'This page has no newer status from its node. The cluster itself may still be working.' : verdict.text;
  const facts = [
    [isNew ? 'Keys' : 'Keys (approx.)', count(cluster.keys)],
    ['Revision', count(cluster.store.revision)],
    // A small store has no files yet: its keys are in the Raft log and the memtable until the first flush.
    ...(storeBytes ? [['Store files', size(storeBytes)]] : []),
    ['Feature level', cluster.feature_level],
  ];
  return html`
    <div class="verdict"><div><h1 class=${isOld ? '' : TONES[verdict.tone]}>${visible(title)}</h1><p>${prose(text)}</p></div>
      <dl class="facts">${facts.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl></div>
    ${cluster.members.length > 0 && html`<${Raft} seen=${cluster} isOld=${isOld} />`}
    ${!isOld && cluster.findings.map(finding => html`<${ToDo} finding=${finding} />`)}
    ${!isOld && cluster.backups && html`<${Backups} backups=${cluster.backups} />`}
    ${isNew ? html`<${FirstSteps} />`
      : samples.at_ms.length > 1 && html`<section class="section"><div class="row"><h2>Load and latency</h2><span class="soft">of slot ${cluster.slot}, which serves this page</span></div><${Charts} samples=${samples} isOld=${isOld} /></section>`}
    <section class="section"><div class="row"><h2>Recent events</h2></div><ul class="events">${samples.events.map(event => html`<li><time>${clock(event.at_ms)}</time><span>${prose(event.text)}</span></li>`)}</ul></section>`;
}
