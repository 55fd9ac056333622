// The configuration of one node.

import { useLoad } from "../api";
import { ConfigSearch, ConfigTable } from "../config_table";
import type * as Api from "../openapi";
import { link } from "../route";
import { Empty, Panel, ProblemMessage } from "../ui";

type Configuration = Api.NodeConfiguration;

const SOURCES: Record<string, string> = { static: "configured", cluster: "set for all nodes", node: "set for this node" };

export function NodePage({ node }: { node: string }) {
  const { data, problem } = useLoad<Configuration>(`/v1/cluster/nodes/${encodeURIComponent(node)}/configs`, 15_000);
  return (
    <>
      <h1 className="sr">Node {node}</h1>
      <p className="crumbs">
        <a href={link("cluster")}>Cluster</a> / <strong>Node {node}</strong> {data !== undefined && <span className="related">Version {data.version}</span>}
      </p>
      <Panel title="Configuration" aside={<ConfigSearch />}>
        {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status === 503} />}
        {data === undefined && problem === undefined && <Empty title="Loading" />}
        {data?.hasDefaults === false && <p className="muted note">These values differ from the defaults. The dashboard of the node itself shows all.</p>}
        {data !== undefined && <ConfigTable label="Configuration" rows={data.configs.map((row) => ({ ...row, source: SOURCES[row.source] }))} />}
      </Panel>
    </>
  );
}
