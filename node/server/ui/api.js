// The console's only request.

const TIMEOUT_MS = 8000;

/**
 * @param {URLSearchParams} selection @param {string} token
 * @returns {Promise<{view: View} | {needsToken: true} | {failure: string}>}
 */
export async function fetchView(selection, token) {
  // A header holds bytes, and the node reads them as UTF-8.
  const encoded = String.fromCharCode(...new TextEncoder().encode(token));
  try {
    const response = await fetch(new URL(`api/view?${selection}`, import.meta.url), {
      headers: token ? { Authorization: `Bearer ${encoded}` } : {},
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (response.ok) return { view: await response.json() };
    if (response.status === 401 || (response.status === 403 && token)) return { needsToken: true };
    return { failure: `HTTP ${response.status}: ${(await response.text()).slice(0, 300)}` };
  } catch {
    return { failure: "No response" };
  }
}
