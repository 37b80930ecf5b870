// An OpenID Connect provider that accepts any user name and password: node provider.mjs CLIENT_SECRET
// A refresh token works only once, so the next refresh fails if a renewed cookie does not reach the browser.
import { randomBytes } from "node:crypto";
import Provider from "oidc-provider";

// Random, because oauth2-proxy compresses its cookie. It makes an ID token larger than 8 KiB.
const permissions = randomBytes(4400).toString("base64");

const provider = new Provider("http://127.0.0.1:9003", {
  clients: [
    {
      client_id: "app",
      client_secret: process.argv[2],
      redirect_uris: ["https://app.example:8443/oauth2/callback"],
      grant_types: ["authorization_code", "refresh_token"],
    },
  ],
  claims: { email: ["email", "email_verified", "permissions"] },
  conformIdTokenClaims: false,
  issueRefreshToken: () => true,
  rotateRefreshToken: true,
  findAccount: (_, user) => ({
    accountId: user,
    claims: () => ({
      sub: user,
      email: `${user}@example.com`,
      email_verified: true,
      permissions: user === "admin" ? permissions : undefined,
    }),
  }),
});

let rejectedGrants = 0;
provider.on("grant.error", () => rejectedGrants++);
provider.use(async (context, next) => {
  if (context.path === "/rejected-grants") context.body = String(rejectedGrants);
  else await next();
});
provider.listen(9003, "127.0.0.1");
