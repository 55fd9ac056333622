// A small OpenID Connect provider. Its host is `localhost`, which is another site than the dashboard's `127.0.0.1`, so
// the browser withholds cookies as it does with a real provider. Its page has a link for each person.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const CLIENT = "strandline";

/// Starts a provider. `people` has the groups of each name.
export async function startProvider(people) {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const grants = new Map();
  const server = createServer(respond).listen(0, "127.0.0.1");
  await once(server, "listening");
  const issuer = `http://localhost:${server.address().port}`;
  const directory = mkdtempSync(join(tmpdir(), "strandline-provider-"));
  const secretFile = join(directory, "secret");
  writeFileSync(secretFile, randomUUID());

  function loginPage(query) {
    const links = Object.entries(people).map(([name, groups]) => {
      const code = randomUUID();
      grants.set(code, { sub: name, email: `${name}@corp.example`, email_verified: true, groups, nonce: query.get("nonce") });
      return `<p><a href="${query.get("redirect_uri")}?${new URLSearchParams({ code, state: query.get("state") })}">${name}</a>`;
    });
    return links.join("");
  }

  function idToken(code) {
    const now = Math.floor(Date.now() / 1000);
    const parts = [{ alg: "ES256", kid: "1" }, { iss: issuer, aud: CLIENT, iat: now, exp: now + 300, ...grants.get(code) }];
    const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    return `${signed}.${sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" }).toString("base64url")}`;
  }

  async function respond(request, response) {
    const url = new URL(request.url, issuer);
    const json = (document) => response.setHeader("content-type", "application/json").end(JSON.stringify(document));
    switch (url.pathname) {
      case "/.well-known/openid-configuration":
        return json({ issuer, authorization_endpoint: `${issuer}/authorize`, token_endpoint: `${issuer}/token`, jwks_uri: `${issuer}/keys` });
      case "/keys":
        return json({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "1", use: "sig", alg: "ES256" }] });
      case "/authorize":
        return response.setHeader("content-type", "text/html").end(loginPage(url.searchParams));
      case "/token":
        return json({ token_type: "Bearer", access_token: randomUUID(), id_token: idToken(new URLSearchParams(await text(request)).get("code")) });
      default:
        return response.writeHead(404).end();
    }
  }

  return {
    /// The flags of a node whose dashboard has this address.
    flags: (dashboard) => ["--oidc-issuer", issuer, "--oidc-client-id", CLIENT, "--oidc-client-secret-file", secretFile, "--oidc-redirect-url", `${dashboard}/login/callback`],
    stop() {
      server.close();
      server.closeAllConnections();
      rmSync(directory, { recursive: true, force: true });
    },
  };
}
