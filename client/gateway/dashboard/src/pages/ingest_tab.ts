// The interface between the ingest page and its tabs.

export interface TabProps {
  /// The tenant that an operator has chosen, for the parameter `tenant` of requests. Undefined: the user's own.
  tenant: string | undefined;
  /// Whether the user may see all tenants. False until the gateway has said so.
  isOperator: boolean;
  /// Changes with every submission, so that lists reload.
  sent: number;
  /// The zone of the rules, in which the gateway reads dates.
  zone: string;
  theme: "light" | "dark";
}
