// Shows the error of a page that cannot be drawn, and keeps the rest of the dashboard.

import { Component, type ReactNode } from "react";
import { Problem } from "./api";
import { ProblemMessage } from "./ui";

export class Boundary extends Component<{ children: ReactNode }, { problem?: Problem }> {
  state: { problem?: Problem } = {};

  static getDerivedStateFromError(error: unknown) {
    return { problem: new Problem(0, `this page cannot be shown: ${String(error)}`, "Reload it, or open another page.") };
  }

  render() {
    return this.state.problem === undefined ? this.props.children : <ProblemMessage problem={this.state.problem} />;
  }
}
