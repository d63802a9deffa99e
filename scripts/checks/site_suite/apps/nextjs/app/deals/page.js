"use client";
import { useEffect, useState } from "react";
import Card from "../../card";

export default function Deals() {
  const [{ items, page, more }, setState] = useState({ items: [], page: 0, more: false });
  async function load() {
    const response = await (await fetch(`/api/items?page=${page + 1}`)).json();
    setState({ items: [...items, ...response.items], page: page + 1, more: response.more });
  }
  useEffect(() => void load(), []);
  return (
    <>
      <h1>Deals</h1>
      <div className="flex">{items.map((item) => <Card key={item.number} item={item} />)}</div>
      {more && <button onClick={load}>Load more</button>}
    </>
  );
}
