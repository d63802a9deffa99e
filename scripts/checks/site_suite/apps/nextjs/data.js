import Link from "next/link";
import items from "./items.json";

const PAGE_SIZE = 20;

// The delay makes React stream the component that awaits it.
export const loadItems = () => new Promise((resolve) => setTimeout(resolve, 30, items));
export const getItem = async (params) => items[(await params).number - 1];

export async function loadPage(searchParams) {
  const page = Number((await searchParams).page ?? 1);
  const next = page * PAGE_SIZE < items.length && <Link rel="next" href={`?page=${page + 1}`}>Next</Link>;
  return [(await loadItems()).slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE), next];
}
