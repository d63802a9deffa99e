import { loadPage } from "../../../data";

export async function GET(request) {
  const [items, next] = await loadPage(Object.fromEntries(request.nextUrl.searchParams));
  return Response.json({ items, more: Boolean(next) });
}
