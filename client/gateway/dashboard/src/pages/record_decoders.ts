// The decoders that a reader can choose for keys and values. The gateway runs them.

import type * as Api from "../openapi";

export type Decoder = Api.PartDecoder;

export const DECODERS: Record<Decoder, string> = {
  int16: "Int16 (Short)",
  int32: "Int32 (Integer)",
  int64: "Int64 (Long)",
  uint32: "UInt32",
  uint64: "UInt64",
  float32: "Float32",
  float64: "Float64 (Double)",
  uuid: "UUID",
  msgpack: "MessagePack",
  protobuf: "Protobuf, no schema",
};

/// The decoder that a parameter of the address names.
export function decoderOf(name: string): Decoder | undefined {
  return Object.hasOwn(DECODERS, name) ? (name as Decoder) : undefined;
}
