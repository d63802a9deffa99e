import Card from "../../card";
import { loadPage } from "../../data";

export default async function Shop({ searchParams }) {
  const [items, next] = await loadPage(searchParams);
  return <><div className="grid">{items.map((item) => <Card key={item.number} item={item} />)}</div>{next}</>;
}
