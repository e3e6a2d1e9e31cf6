// Runs the queries of the chart's Grafana dashboard on a real Prometheus, as Grafana would.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { freePorts, until } from './cluster.mjs';

const DEFINITION = JSON.parse(readFileSync(new URL('dashboard.json', import.meta.url), 'utf8'));
export const PANELS = DEFINITION.panels.filter(panel => panel.type !== 'row');

export class Dashboard {
  /** Starts a Prometheus. `clusters` maps each `namespace/job` to the ports of its nodes. */
  async start(clusters) {
    this.directory = mkdtempSync(join(tmpdir(), 'balsa-prometheus-'));
    const static_configs = Object.entries(clusters).map(([name, ports]) => {
      const [namespace, job] = name.split('/');
      return { targets: ports.map(port => `127.0.0.1:${port}`), labels: { namespace, job } };
    });
    const scrape_configs = [{ job_name: 'balsa', scrape_interval: '1s', static_configs }];
    writeFileSync(join(this.directory, 'prometheus.yml'), JSON.stringify({ scrape_configs }));

    // Debian's build defaults to the files of the system's Prometheus.
    const paths = ['--config.file=prometheus.yml', '--storage.tsdb.path=data'];
    this.address = `127.0.0.1:${await freePorts(1)}`;
    const flags = [...paths, `--web.listen-address=${this.address}`];
    this.process = spawn(process.env.BALSA_PROMETHEUS, flags, { cwd: this.directory, stdio: 'ignore' });
    this.exited = once(this.process, 'exit');
    await until('Prometheus is ready', async () => (await fetch(`http://${this.address}/-/ready`)).ok);
  }

  /** Returns the legend and the last value of each series of a query. The default is Grafana's "All". */
  async query({ expr, instant, legendFormat }, namespace = '.*', job = '.*') {
    const variables = { namespace, job, __rate_interval: '15s' };
    const query = expr.replaceAll(/\$(\w+)/g, (_, name) => variables[name]);
    const end = Date.now() / 1000;
    const target = instant
      ? `query?${new URLSearchParams({ query })}`
      : `query_range?${new URLSearchParams({ query, start: end - 300, end, step: 1 })}`;

    const { data, error } = await (await fetch(`http://${this.address}/api/v1/${target}`)).json();
    if (error) throw new Error(`${query}: ${error}`);

    return data.result.map(({ metric, value, values }) => ({
      legend: legendFormat.replaceAll(/{{(\w+)}}/g, (_, label) => metric[label] ?? '').trim(),
      value: Number((value ?? values.at(-1))[1]),
    }));
  }

  async stop() {
    if (!this.process) return;
    this.process.kill();
    await this.exited;
    rmSync(this.directory, { recursive: true });
  }
}
