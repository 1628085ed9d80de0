// Requests to the node, and the admin token that they carry. The token is kept in memory only.

const TIMEOUT_MS = 8000;

let token = "";

export const hasToken = () => token !== "";

/** @param {string} given */
export function setToken(given) {
  token = given.trim();
}

/** @param {Response} response @returns {Promise<{needsToken: true} | {failure: string}>} */
async function refusal(response) {
  const text = await response.text();
  /** @type {{code?: string, message?: string}} */
  const { code, message } = response.headers.get("Content-Type") === "application/json" ? JSON.parse(text) : {};
  if (response.status === 401 || (code === "forbidden" && token)) return { needsToken: true };
  return { failure: message ?? `HTTP ${response.status}${text && `: ${text.slice(0, 300)}`}` };
}

/**
 * Empty parameters are left out.
 * @template {keyof Routes} Route
 * @param {Route} route @param {Record<string, string>} parameters
 * @returns {Promise<Answer<Routes[Route]>>}
 */
export async function get(route, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  // A header holds bytes, and the node reads them as UTF-8.
  const encoded = String.fromCharCode(...new TextEncoder().encode(token));
  try {
    const response = await fetch(new URL(`api/${route}?${query}`, import.meta.url), {
      headers: token ? { Authorization: `Bearer ${encoded}` } : {},
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    return response.ok ? { body: await response.json() } : await refusal(response);
  } catch {
    return { failure: "No response" };
  }
}
