import Link from "next/link";
import { loadPage } from "../../data";

export default async function Blog({ searchParams }) {
  const [items, next] = await loadPage(searchParams);
  const posts = items.map((item) => (
    <article key={item.number}>
      <h2><Link href={`/blog/${item.number}`}>{item.title}</Link></h2>
      <time>{item.date}</time>
      <p>{item.paragraphs[0]}</p>
    </article>
  ));
  return <><h1>Blog</h1>{posts}{next}</>;
}
