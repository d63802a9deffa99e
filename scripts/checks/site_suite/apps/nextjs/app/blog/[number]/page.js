import { Suspense } from "react";
import { getItem, loadItems } from "../../../data";

async function Rest({ item }) {
  await loadItems();
  return item.paragraphs.slice(1).map((text) => <p key={text}>{text}</p>);
}

export default async function Post({ params }) {
  const item = await getItem(params);
  return (
    <article>
      <h1>{item.title}</h1>
      <p>By {item.author}, <time dateTime={item.date}>{item.date}</time></p>
      <div className="prose">
        <p>{item.paragraphs[0]}</p>
        <Suspense fallback={<div className="animate-pulse" />}><Rest item={item} /></Suspense>
      </div>
    </article>
  );
}
